// SPDX-License-Identifier: Apache-2.0

package plugin

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/openbao/openbao/sdk/v2/logical"

	"funlab.casa/omen/internal/shared/packagelist"
	"funlab.casa/omen/internal/shared/restoregap"
	"funlab.casa/omen/internal/testutil/attacker"
	"funlab.casa/omen/internal/testutil/must"
)

func TestMarkerFollowsOnlyChangesOfTheFleet(t *testing.T) {
	f := newTxFleetFixture(t)
	web, tenant := f.newEnrolledTPM("web"), f.newEnrolledTPM("tenant")
	f.write("host/web/keylime", map[string]any{"programs": true, "address": "web.example.test"})
	as := func(caller *attacker.TPM, path string, data map[string]any) func() {
		return func() { f.setCaller(tpmIDOf(t, caller)); f.write(path, data) }
	}
	write := func(path string, data map[string]any) func() { return func() { f.write(path, data) } }
	file := write(fleetFileKey, map[string]any{"content": "YQ=="})
	autoQuarantine := as(tenant, "quarantine", map[string]any{"tpm_id": tpmIDOf(t, web), "failing_for": 0})
	for _, tc := range []struct {
		name   string
		change func()
		want   bool
	}{
		{"a login", func() { f.mustLogin(web, loginAs(methodAllowList)) }, false},
		{"a report", as(web, "host/web/report", map[string]any{"version": "v1"}), false},
		{"a package list", as(web, "host/web/packages", map[string]any{"list": packagelist.List{}.String()}), false},
		{"a poll of Keylime", as(tenant, "keylime", map[string]any{"poll": map[string]any{"interval": 60}}), false},
		{"the lock", write(fleetKey, map[string]any{"revision": 0, "busy": "1m"}), false},
		{"a refused write", func() { f.wantUserError(logical.UpdateOperation, "host/missing/quarantine", nil) }, false},
		{"a fleet file", file, true},
		{"the same file", file, false},
		{"an automatic quarantine", autoQuarantine, true},
		{"its repetition", autoQuarantine, false},
		{"an operator's request", write("host/web/enable", nil), true},
		{"a removal", func() { f.mustRequest(logical.DeleteOperation, "host/web", nil) }, true},
		{"a change elsewhere", write(changesKey, nil), true},
	} {
		before := f.read(changesKey)["marker"]
		tc.change()
		if hasChanged := f.read(changesKey)["marker"] != before; hasChanged != tc.want {
			t.Errorf("%s: the marker has changed: %t", tc.name, hasChanged)
		}
	}
}

func TestFleetFileIsStoredWholeAndAlone(t *testing.T) {
	f := newTxFleetFixture(t)
	for _, size := range []int{maxFleetFileSize, fleetFilePartSize, 1} {
		content := base64.StdEncoding.EncodeToString(bytes.Repeat([]byte{0xff}, size))
		f.write(fleetFileKey, map[string]any{"content": content})
		if f.read(fleetFileKey)["content"] != content {
			t.Errorf("a file of %d bytes has changed", size)
		}
	}
	f.wantUserError(logical.UpdateOperation, fleetFileKey, map[string]any{"content": base64.StdEncoding.EncodeToString(make([]byte, maxFleetFileSize+1))})
	parts := slices.DeleteFunc(f.storedKeys(), func(key string) bool { return !strings.HasPrefix(key, fleetFilePartPrefix) })
	if len(parts) != 1 || f.read(changesKey)["has_fleet_file"] != true {
		t.Errorf("the storage has %q", parts)
	}
}

func TestLoginNamesRestoresEvenBeforeTheyAreStored(t *testing.T) {
	f := newTxFleetFixture(t)
	f.backend.pendingRestoreFile = filepath.Join(t.TempDir(), "gap")
	web := f.newEnrolledTPM("web")
	want := func(text string) {
		t.Helper()
		var auth struct{ Metadata map[string]string }
		must.OK(t, json.Unmarshal(f.tryLogin(web, loginAs(methodAllowList)).Auth, &auth))
		if got := auth.Metadata[restoregap.Metadata]; got != text {
			t.Errorf("got %q, want %q", got, text)
		}
	}
	want("")
	f.write(restoresKey, map[string]any{"from": 1, "to": 2})
	want("1-2")
	must.OK(t, os.WriteFile(f.backend.pendingRestoreFile, []byte("3-4"), 0o600))
	f.dropCache() // OpenBao starts
	want("1-2,3-4")
	f.write(restoresKey, map[string]any{"from": 3, "to": 4})
	must.OK(t, os.Remove(f.backend.pendingRestoreFile))
	want("1-2,3-4")
	f.wantUserError(logical.UpdateOperation, restoresKey, map[string]any{"from": 6, "to": 5})
}
