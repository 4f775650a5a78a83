// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"slices"

	"funlab.casa/omen/internal/util/lists"
)

// checkGains tries each secret and name that the file adds under login_key, with a login that lacks the key.
func (r *run) checkGains(*command) (messages []string) {
	if r.written.loginKey != "true" {
		return nil
	}
	h := r.hosts[0]
	s, refusal := r.logInWithoutKey(h)
	if refusal != "" {
		return nil
	}
	if s.sign(shop, "a."+r.Domain) == nil {
		messages = append(messages, h.Name+" cannot renew a name that it already had")
	}
	for _, secret := range r.written.secrets {
		if !slices.Contains(r.file.secrets, secret) && s.readablePaths(secret) != nil {
			messages = append(messages, "a login without the key has read the new secret "+secret)
		}
	}
	for _, certificate := range certificates() {
		for _, name := range lists.Subtract(r.names(r.written, h, certificate), r.names(r.file, h, certificate)...) {
			if s.sign(r.written.profileName(certificate), name) != nil {
				messages = append(messages, "a login without the key has got a certificate for the new name "+name)
			}
		}
	}
	return messages
}
