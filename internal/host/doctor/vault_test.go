// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"strings"
	"testing"
	"time"
)

// OpenBao's first release was 2.0, so a server with version 1.x must be reported as HashiCorp
// Vault.
func TestVersionCheckRecognizesVault(t *testing.T) {
	h := newHostWithTPM(t)
	useFakeNode(h, map[string]any{"initialized": true, "version": "1.19.0", "server_time_utc": time.Now().Unix()})
	r := h.runCheck("openbao-version")[0]
	if r.Status != Warning || !strings.HasPrefix(r.Message, "HashiCorp Vault 1.19.0") || strings.Contains(r.Hint, "upgrade") {
		t.Errorf("%+v", r)
	}
}
