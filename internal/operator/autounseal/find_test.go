// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"
)

func TestLocalAddresses(t *testing.T) {
	for address, want := range map[string]string{
		"0.0.0.0:8200": "127.0.0.1:8200 [::1]:8200", "[::]:8200": "127.0.0.1:8200 [::1]:8200", ":8200": "127.0.0.1:8200 [::1]:8200",
		"127.0.1.1:8300": "127.0.1.1:8300", "192.0.2.1:8200": "", "{{ GetPrivateIP }}:8200": "", "127.0.0.1": "", "127.0.0.1:1/x": "", "": "",
	} {
		if got := strings.Join(localAddresses(t.Context(), address), " "); got != want {
			t.Errorf("%q: %q, want %q", address, got, want)
		}
	}
	if _, _, err := (listener{}).firstRespondingAddress(t.Context(), nil); err == nil || !strings.Contains(err.Error(), "another machine") {
		t.Errorf("no address of this machine: %v", err)
	}
}

// Auto-unseal waits if the certificate is not valid yet, because the clock may be behind. It does
// not wait if the certificate has expired.
func TestIsNotYetValid(t *testing.T) {
	for validIn, want := range map[time.Duration]bool{time.Hour: true, -time.Hour: false} {
		if isNotYetValid(x509.CertificateInvalidError{Reason: x509.Expired, Cert: &x509.Certificate{NotBefore: time.Now().Add(validIn)}}) != want {
			t.Errorf("valid in %s: want %v", validIn, want)
		}
	}
}
