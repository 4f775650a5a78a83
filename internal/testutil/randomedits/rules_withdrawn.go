// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// checkWithdrawn tries everything that the output calls withdrawn, with each host's own login.
func (r *run) checkWithdrawn(c *command) (messages []string) {
	for h, withdrawals := range r.withdrawalClaims(c) {
		s, refusal := r.logIn(h)
		if refusal == "" {
			s.requireKeptPermissions()
		} else if !h.mayBeRefused {
			r.t.Fatalf("OpenBao refuses %s by the rule %s", h.Name, refusal)
		}
		for _, w := range withdrawals {
			var contradiction string
			switch {
			case w.kind == "":
				contradiction = "the observer does not know this sentence"
			case w.kind == lostTPM:
				contradiction = r.checkBan(h, w.value, refusal)
			case w.kind == lostExemption:
				if r.readConditions(h)["requirement"] == "" {
					contradiction = "OpenBao has no requirement"
				}
			case refusal == "": // a host without a token has no permissions
				contradiction = s.try(w)
			}
			if contradiction != "" {
				messages = append(messages, fmt.Sprintf("%s: %q, but %s", h.Name, w.sentence, contradiction))
			}
		}
	}
	return messages
}

// requireKeptPermissions is the positive control: the same token and requests must work for what the
// host keeps.
func (s session) requireKeptPermissions() {
	profile, label := nginx, s.host.Name
	if s.host.index == 0 {
		profile, label = shop, "a"
	}
	if s.sign(profile, label+"."+s.Domain) == nil {
		s.t.Fatalf("%s keeps the name %s, but gets no certificate for it", s.host.Name, label)
	}
	if s.host.index != 0 {
		return
	}
	for _, secret := range s.written.secrets {
		if paths := s.readablePaths(secret); !slices.Equal(paths, secretPaths(s.host, secret)) {
			s.t.Fatalf("%s keeps the secret %s, but can read only %v", s.host.Name, secret, paths)
		}
	}
}

func (r *run) checkBan(h *host, idPrefix, refusal string) (contradiction string) {
	switch {
	case strings.HasPrefix(h.mistypedTPM, idPrefix):
		return "" // no machine has this TPM
	case !strings.HasPrefix(r.readTPMID(h), idPrefix):
		return "the host has never had that TPM"
	case refusal == "":
		return "that TPM has logged in"
	case refusal != "host-disabled":
		return "OpenBao refuses that TPM only by the rule " + refusal
	}
	return ""
}

func (s session) try(w withdrawal) (contradiction string) {
	return map[withdrawalKind]func(withdrawal) string{
		lostNames:       s.tryNames,
		lostSecret:      s.trySecret,
		lostLifetime:    s.tryLifetime,
		lostRoleSetting: s.tryRoleSetting,
	}[w.kind](w)
}

func (s session) tryNames(w withdrawal) (contradiction string) {
	for name := range strings.SplitSeq(w.value, ", ") {
		if !s.mayKeepOldRoute(w, name) && s.sign(w.profile, name) != nil {
			return "the host has got a certificate for " + name
		}
	}
	return ""
}

// mayKeepOldRoute reports whether a role may still sign a name that the plan removes from it. That
// holds for a name that moves to another profile of a host whose update may have failed.
func (s session) mayKeepOldRoute(w withdrawal, name string) bool {
	if !w.isInPlan || !s.host.isFaulty {
		return false
	}
	successor := s.certificateFor(s.host, name)
	return successor != "" && s.written.profileName(successor) != w.profile
}

func (s session) trySecret(w withdrawal) (contradiction string) {
	if paths := s.readablePaths(w.value); paths != nil {
		return "the host has read " + strings.Join(paths, " and ")
	}
	return ""
}

// tryLifetime tries each name, because the role of a failed host may still lack the new names.
func (s session) tryLifetime(w withdrawal) (contradiction string) {
	limit := must.Get(time.ParseDuration(w.value))(s.t)
	for _, name := range s.names(s.written, s.host, strings.TrimSuffix(w.profile, renamedSuffix)) {
		signed := s.sign(w.profile, name)
		if signed == nil {
			continue
		}
		if lifetime := time.Until(signed.NotAfter); lifetime > limit {
			return "the host has got a certificate that is valid for " + lifetime.Round(time.Minute).String()
		}
		break
	}
	return ""
}

// tryRoleSetting requests a name that only a broad role signs, and then reads the setting.
func (s session) tryRoleSetting(w withdrawal) (contradiction string) {
	if name := "unlisted.a." + s.Domain; s.sign(w.profile, name) != nil {
		return "the host has got a certificate for " + name
	}
	role := s.request("pki_int/roles/"+s.host.Name+"."+w.profile, "")
	if value := fmt.Sprint(role[w.field]); value != w.value {
		return "the host reads the value " + value
	}
	return ""
}
