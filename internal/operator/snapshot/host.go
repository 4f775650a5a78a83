// SPDX-License-Identifier: Apache-2.0

package snapshot

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/keylimestatus"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
)

// Host is a host record together with the host's certificates.
type Host struct {
	openbao.Host
	Certificates []*Certificate `json:"certificates,omitempty"` // set by [LoadCertificates]
	Problems     []string       `json:"problems,omitempty"`     // set only for "omen hosts --problems"

	// Keylime is set by [AddAttestations]. It is nil for a host without a Keylime agent.
	Keylime *keylimestatus.Attestation `json:"keylime,omitempty"`
	// ProgramChecks is set by [AddAttestations], for every host.
	ProgramChecks keylimestatus.ProgramChecks `json:"programs,omitempty"`

	secureBoot string // set by [LoadSecureBoot]
}

// HostNotFound returns the error for names that match no host.
func HostNotFound(names ...string) error {
	hint := `run "omen hosts" to list the hosts`
	for _, name := range names {
		hint = fleet.ShortNameHint(name, hint)
	}
	return errhint.Errorf(hint, "host %s does not exist", strings.Join(names, ", "))
}

// ExpandPatterns replaces each glob pattern in args with the names of the matching hosts. As in a
// shell, a pattern without a match is kept unchanged.
//
// If the token may not list hosts and there are several arguments, the patterns are also kept
// unchanged. That way, an operator can still quarantine the explicitly named hosts in an emergency.
func ExpandPatterns(bao *openbao.Client, args []string) (names []string) {
	for _, arg := range args {
		var hosts []*Host
		if isPattern(arg) {
			child := bao.Child()
			hosts = Hosts(child, HostQuery{Names: []string{arg}})
			if len(args) == 1 || !openbao.IsDenied(child.Err()) {
				bao.Fail(child.Err())
			}
		}
		for _, h := range hosts {
			names = lists.Union(names, h.Name)
		}
		if len(hosts) == 0 {
			names = lists.Union(names, arg)
		}
	}
	return names
}

func isPattern(arg string) bool { return strings.ContainsAny(arg, "*?[") }

// CheckPatternExpanded returns an error if name is a glob pattern that could not be expanded because the
// token may not list hosts. Reporting that the pattern matches no host would be misleading.
func CheckPatternExpanded(bao *openbao.Client, name string) error {
	if !isPattern(name) {
		return nil
	}
	child := bao.Child()
	child.Hosts()
	return child.Err()
}

// RequireHost reads a host record. It records an error if the host does not exist.
func RequireHost(bao *openbao.Client, name string) openbao.Host {
	h := bao.Host(name)
	if h.State == "" {
		bao.Fail(HostNotFound(name))
	}
	return h
}

// HostQuery selects hosts. The zero value selects all hosts.
type HostQuery struct {
	Names     []string      // glob patterns for the host name
	States    []string      // the host must be in one of these states
	UnseenFor time.Duration // minimum time since the last login
}

// Hosts returns the hosts that match a query, sorted by name.
func Hosts(bao *openbao.Client, q HostQuery) []*Host {
	for _, pattern := range q.Names {
		_, err := path.Match(pattern, "")
		bao.WithErrorPrefix(fmt.Sprintf("invalid pattern %q", pattern)).Fail(err)
	}
	hosts := []*Host{}
	for _, h := range bao.Hosts() {
		if q.matches(h) {
			hosts = append(hosts, &Host{Host: h})
		}
	}
	return hosts
}

func (q HostQuery) matches(h openbao.Host) bool {
	matchesName := func(pattern string) bool {
		ok, _ := path.Match(pattern, h.Name) // Hosts has already validated the pattern
		return ok
	}
	return (len(q.Names) == 0 || slices.ContainsFunc(q.Names, matchesName)) &&
		(len(q.States) == 0 || slices.Contains(q.States, h.State)) &&
		(q.UnseenFor == 0 || time.Since(cmp.Or(h.LastSeen, h.Enrolled)) >= q.UnseenFor)
}

// Certificate returns the host's certificate with the given name, or nil if no PKI role allows it.
func (h *Host) Certificate(name string) *Certificate {
	idx := slices.IndexFunc(h.Certificates, func(cert *Certificate) bool { return cert.Name == name })
	if idx < 0 {
		return nil
	}
	return h.Certificates[idx]
}

// CanRenew reports whether the host has logged in before and is not blocked.
func (h *Host) CanRenew() bool { return h.HasLoggedIn() && !h.IsBlocked() }

// IsRestricted reports whether OpenBao restricts the host for lack of attestation. It needs [AddAttestations].
func (h *Host) IsRestricted() bool { return h.Keylime != nil && h.Keylime.Restricted }

// IsWithheld reports whether a restriction keeps the host from renewing a certificate.
func (h *Host) IsWithheld(c *Certificate) bool {
	return h.IsRestricted() && !condition.RenewsWhileRestricted(c.Name)
}

// WantedSecrets returns the secrets that the host fetches, or that the file lists for it.
func (h *Host) WantedSecrets(file *fleet.Fleet) (secrets []string) {
	if entry := file.Find(h.Name); entry != nil {
		secrets = entry.Secrets
	}
	if h.Report != nil {
		for _, secret := range h.Report.Secrets {
			secrets = lists.Union(secrets, secret.Name)
		}
	}
	return secrets
}

// WantedBoot returns the boot policy that the file, or else the host's record, asks for.
func (h *Host) WantedBoot(file *fleet.Fleet) *fleet.Host {
	if entry := file.Find(h.Name); entry != nil && entry.Boot != fleet.BootUnset {
		return entry
	}
	if h.SignedBoot != nil {
		return &fleet.Host{Boot: fleet.BootSigned, BootSettings: h.SignedBoot.Settings}
	}
	return new(fleet.Host)
}
