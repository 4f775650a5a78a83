// SPDX-License-Identifier: Apache-2.0

package install

import (
	"errors"
	"os"
	"testing"

	"funlab.casa/omen/internal/install/generation"
	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/util/x509util"
)

// installSealedWeb installs a certificate whose key cannot be unsealed again, and returns its item
// without the key pair.
func (h *testHost) installSealedWeb() []Item {
	h.t.Helper()
	item := h.webItem()
	item.Sealed = []byte("sealed to another boot state")
	must.OK(h.t, h.renew(item))
	return withoutPEM([]Item{item})
}

func (h *testHost) hasThrowaway() bool {
	return x509util.IsThrowawaySerial(must.Get(h.installer.State(nil))(h.t).Certificates[0].Serial)
}

func TestThrowawayDoesNotReplaceAvailableKey(t *testing.T) {
	h := newTestHost(t)
	items := h.installSealedWeb()
	if err := h.installer.InstallThrowaway(t.Context(), items); err == nil || h.hasThrowaway() {
		t.Errorf("got %v", err)
	}
}

func TestFailedRenewalDoesNotRollBackToThrowaway(t *testing.T) {
	for name, keepsReplaced := range map[string]bool{"with the replaced generation": true, "without it": false} {
		h := newTestHost(t)
		items := h.installSealedWeb()
		must.OK(t, os.RemoveAll(h.path(DefaultRunDir)))
		must.OK(t, h.installer.InstallThrowaway(t.Context(), items))
		if !keepsReplaced {
			must.OK(t, os.RemoveAll(h.path("var/lib/omen-agent/web/"+generation.NameOf(1))))
		}
		if _, err := h.installer.Unseal(t.Context(), nil); err == nil || !h.hasThrowaway() {
			t.Fatalf("%s: the key does not count as lost: %v", name, err)
		}
		item := h.webItem()
		item.Service = Service{Action: ActReload, Reload: []string{"/bin/false"}}
		err := h.renew(item)
		if !errors.Is(err, ErrRollbackImpossible) || errors.Is(err, errThrowaway) == keepsReplaced || h.hasThrowaway() {
			t.Errorf("%s: %v", name, err)
		}
	}
}
