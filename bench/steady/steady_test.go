// SPDX-License-Identifier: Apache-2.0

package steady

import (
	"context"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestRecordCountsOnlyNewRequests(t *testing.T) {
	const oldEntries = `{"type":"request","request":{"operation":"read","path":"sys/mounts"}}` + "\n"
	const newEntries = `{"type":"request","request":{"operation":"read","path":"pki_int/roles/spire.spire-client"}}
{"type":"response","request":{"operation":"read","path":"pki_int/roles/spire.spire-client"}}
{"type":"request","request":{"operation":"read","path":"pki_int/cert/01:02:03:04:05:06:07:ff"}}
`
	file := filepath.Join(t.TempDir(), "audit.log")
	if err := os.WriteFile(file, []byte(oldEntries), 0o600); err != nil {
		t.Fatal(err)
	}
	got := Trace{}
	err := tracer{auditFile: file, host: "spire"}.record(t.Context(), got, activityCheckIn, func(context.Context) error {
		return os.WriteFile(file, []byte(oldEntries+newEntries), 0o600)
	})
	want := Trace{"check-in: read pki_int/roles/HOST.spire-client": 1, "check-in: read pki_int/cert/SERIAL": 1}
	if err != nil || !maps.Equal(got, want) {
		t.Errorf("got %v and error %v, want %v", got, err, want)
	}
}

func TestCompareNamesMissingAndExtraRequests(t *testing.T) {
	if err := compare(Trace{"same": 1}, Trace{"same": 1}); err != nil {
		t.Errorf("equal traces: %v", err)
	}
	err := compare(Trace{"same": 1, "missing": 1}, Trace{"same": 1, "extra": 2})
	if err == nil || !strings.Contains(err.Error(), "missing: ") || !strings.Contains(err.Error(), "extra: ") || strings.Contains(err.Error(), "same: ") {
		t.Errorf("different traces: %v", err)
	}
}
