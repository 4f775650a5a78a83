// SPDX-License-Identifier: Apache-2.0

package program

import (
	"regexp"
	"testing"
)

// Two certificates with the same name would share a PKI role.
func TestBuiltInCertificateNamesAreUnique(t *testing.T) {
	label := regexp.MustCompile(`^[a-z]([a-z0-9-]*[a-z0-9])?$`)
	names, profiles := map[string]bool{}, map[string]bool{}
	for _, name := range BuiltInNames() {
		p, ok := Find(name)
		if !ok || len(p.Certificates) == 0 {
			t.Errorf("%s: found %t, with %d certificates", name, ok, len(p.Certificates))
		}
		for _, c := range p.Certificates {
			if names[c.Name] || profiles[c.Profile] || !label.MatchString(c.Name) {
				t.Errorf("%s: name %q or profile %q is a duplicate or not a DNS label", name, c.Name, c.Profile)
			}
			names[c.Name] = true
			profiles[c.Profile] = true
			if got, ok := CertificateByProfile(c.Profile); !ok || got != c {
				t.Errorf("ByProfile(%q) = %v, %t", c.Profile, got, ok)
			}
			if got, ok := CertificateByName(c.Name); !ok || got != c {
				t.Errorf("ByName(%q) = %v, %t", c.Name, got, ok)
			}
		}
	}
}

func TestCertificateRoleName(t *testing.T) {
	c, _ := CertificateByProfile("keylime-verifier-client")
	if got := c.Role("spire"); got != "spire.verifier-client" {
		t.Errorf("role %q", got)
	}
}
