// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/provertest"
	"funlab.casa/omen/tpmsim"
)

// OpenBao refuses the expired certificate of a virtual TPM. It sends only the rule, so the host has
// to name the expiry, and must not blame a missing CA.
func TestRefusedLoginNamesExpiredEKCertificate(t *testing.T) {
	h := newEnrolledHost(t)
	identity := must.Get(h.newDoctor().newCheckEnv().readIdentity(t.Context()))(t)
	key := must.Get(x509.ParsePKIXPublicKey(identity.EKPublic))(t)
	template := provertest.EKTemplate(t, key)
	template.NotAfter = time.Now().Add(-time.Second)
	h.writeFile("ek.der", string(must.Get(tpmsim.TestCA(t).Issue(template, key))(t)), 0o644)
	h.tpm["ek_certificate"] = quoted(h.path("ek.der"))
	r := h.runCheck("login")[0]
	if r.Status != Problem || !strings.Contains(r.Message, "EK certificate expired at") || strings.Contains(r.Message, "needs the CA") {
		t.Errorf("%+v", r)
	}
}
