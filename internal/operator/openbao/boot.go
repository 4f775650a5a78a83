// SPDX-License-Identifier: Apache-2.0

package openbao

import (
	"cmp"
	"slices"
	"time"

	"funlab.casa/omen/attest/bootpolicy"
	"funlab.casa/omen/internal/signedboot"
)

// BootVerdict is the result of the last evaluation of a host's boot state under one login role.
type BootVerdict struct {
	Role        string               `json:"role"`
	At          time.Time            `json:"at"` // when this verdict was first reached
	Accepted    bool                 `json:"accepted"`
	Findings    []bootpolicy.Finding `json:"findings,omitempty"`
	WouldRefuse []string             `json:"would_refuse,omitempty"`
	State       bootpolicy.State     `json:"state"`
	StateID     string               `json:"state_id"`
	Expires     time.Time            `json:"until,omitzero"`    // expiry of a boot policy entry that the verdict relies on
	Changes     []bootpolicy.Move    `json:"moved,omitempty"`   // changes since the previous boot
	ChangedAt   time.Time            `json:"moved_at,omitzero"` // zero if the boot state has never changed

	// The following fields are set only if the host had boot = "signed" at the time.
	Signed           *signedboot.Facts `json:"signed_boot,omitempty"`
	SignedID         string            `json:"signed_boot_id,omitempty"`
	SettingsToAccept []string          `json:"settings_to_accept,omitempty"`   // lines for fleet.toml
	SignedOutdated   bool              `json:"signed_boot_outdated,omitempty"` // see [signedboot.Recorded.IsOutdatedFor]

	LastRefused *RefusedBoot `json:"last_refused_boot,omitempty"` // set only if Accepted is true
}

// RefusedBoot describes the most recent refusal before an accepted boot.
type RefusedBoot struct {
	At       time.Time            `json:"at"`
	Findings []bootpolicy.Finding `json:"findings,omitempty"`
	Changes  []bootpolicy.Move    `json:"moved,omitempty"`
}

// FindingsOf returns the text of the findings of the given checks.
func (b *BootVerdict) FindingsOf(checks ...string) (texts []string) {
	for _, f := range b.Findings {
		if slices.Contains(checks, string(f.Check)) {
			texts = append(texts, f.Text)
		}
	}
	return texts
}

// RedactedFindingsOf is like [BootVerdict.FindingsOf], but leaves out kernel options, which may
// contain passwords. Only "omen host" and "omen baseline promote" may show them.
func (b *BootVerdict) RedactedFindingsOf(checks ...string) (texts []string) {
	for _, check := range checks {
		for _, text := range b.FindingsOf(check) {
			texts = append(texts, signedboot.Redact(check, text))
		}
	}
	return slices.Compact(texts)
}

// SignedFindings returns the reasons for which boot = "signed" has refused the boot.
func (b *BootVerdict) SignedFindings() []string {
	return b.FindingsOf(signedboot.CheckSigners, signedboot.CheckOptions)
}

// UpgradesRecord reports whether promoting the boot replaces the comparison of an outdated record.
func (b *BootVerdict) UpgradesRecord() bool {
	return b.SignedOutdated && b.Signed != nil && b.Signed.CanUpgradeRecord()
}

// BootVerdict reads a host's boot verdict under one login role. It returns nil if there is none.
func (c *Client) BootVerdict(host, role string) *BootVerdict {
	for _, b := range c.BootVerdicts(host) {
		if b.Role == role {
			return b
		}
	}
	return nil
}

// BootVerdicts reads the boot verdicts of a host, sorted by role.
func (c *Client) BootVerdicts(host string) (boots []*BootVerdict) {
	for role, b := range Get[struct{ Roles map[string]BootVerdict }](c, c.AuthPath+"/verdict/"+host).Roles {
		b.Role = role
		boots = append(boots, &b)
	}
	slices.SortFunc(boots, func(a, b *BootVerdict) int { return cmp.Compare(a.Role, b.Role) })
	return boots
}
