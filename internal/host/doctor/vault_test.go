// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"
	"time"
)

// TestVersionCheckRecognizesVault: a server of version 1 is no old OpenBao, which began with 2.0.
func TestVersionCheckRecognizesVault(t *testing.T) {
	h := newHostWithTPM(t)
	useFakeNode(h, map[string]any{"initialized": true, "version": "1.19.0", "server_time_utc": time.Now().Unix()})
	r := h.runCheck("openbao-version")[0]
	if r.Status != Warning || !strings.HasPrefix(r.Seen, "HashiCorp Vault 1.19.0") || strings.Contains(r.Remedy, "upgrade") {
		t.Errorf("%+v", r)
	}
}
