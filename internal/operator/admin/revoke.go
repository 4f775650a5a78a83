// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/condition"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// Revocation is the result of [Revoke].
type Revocation struct {
	Revoked     []openbao.IssuedCertificate `json:"revoked"` // filled in while the plan is executed
	Shared      []ListedCertificate         `json:"shared"`  // not revoked, because other machines may use them
	Unrevocable []string                    `json:"missing"` // descriptions of certificates that OpenBao cannot list

	// Unpublished lists the entries of Revoked that are on no CRL. That does not make the revocation
	// incomplete, because a site may use OCSP instead of CRLs.
	Unpublished []openbao.IssuedCertificate `json:"unpublished,omitempty"`

	// Nothing links the entries of these two lists to the hosts, and nothing rules that out.
	Unexplained []ListedCertificate `json:"unexplained,omitempty"` // match no host's PKI role; newest first
	Unchecked   []string            `json:"unchecked,omitempty"`   // descriptions of mounts that were not searched

	// BlocksRemoval is true if the hosts' PKI roles are still needed to find or describe certificates.
	// A host's report never sets it, so that a host cannot prevent its own removal.
	BlocksRemoval bool `json:"-"`
}

// ListedCertificate is a valid certificate that is left for the operator to check.
type ListedCertificate struct {
	openbao.IssuedCertificate
	Hosts      []string `json:"hosts"`                 // other hosts whose roles allow it, or that report it
	ReportedBy []string `json:"reported_by,omitempty"` // all hosts that report it
	Command    string   `json:"command"`               // revokes it, and rebuilds the CRL

	SelectedReporters []string `json:"-"` // the hosts in ReportedBy that are being revoked
}

// IsIncomplete reports whether a certificate that is linked to the hosts may still be valid.
func (r *Revocation) IsIncomplete() bool { return len(r.Shared)+len(r.Unrevocable) > 0 }

// AddBlocker describes certificates that were not revoked, and that block the removal of the hosts.
func (r *Revocation) AddBlocker(description string) {
	r.Unrevocable = append(r.Unrevocable, description)
	r.BlocksRemoval = true
}

// Revoke plans to revoke the certificates that only the PKI roles of the named hosts allow, and that no
// other host reports. It lists the other certificates that these hosts may hold.
func Revoke(bao *openbao.Client, names ...string) (*plan.Plan, *Revocation) {
	p := &plan.Plan{Bao: bao, ContinueOnError: true}
	r := new(Revocation)
	search := snapshot.SearchCertificates(bao, names)
	if bao.Err() != nil {
		return p, r
	}
	if err := bao.CheckPKI(); err != nil { // report the error, but still revoke in the other mounts
		r.AddBlocker("certificates that cannot be listed: " + err.Error())
	}
	r.describeUnstored(search)
	r.describeUnsearched(search)
	var mounts []string
	for _, issued := range r.classify(search.Found, names) {
		mounts = lists.Union(mounts, issued.Mount)
		p.Add("revoke the certificate "+issued.Serial, issued.Revoke()).Action = func(*openbao.Client) error {
			r.Revoked = append(r.Revoked, issued)
			return nil
		}
	}
	// Rebuild the CRL now. With auto_rebuild, OpenBao would wait until the CRL is about to expire.
	for _, mount := range mounts {
		p.Add("rebuild the CRL of " + mount).Action = func(bao *openbao.Client) error {
			bao.Read(mount + "/crl/rotate")
			if err := bao.Err(); err != nil {
				return err
			}
			r.checkPublished(bao.Child(), mount)
			return nil
		}
	}
	return p, r
}

// classify fills in the lists of certificates, and returns the certificates to revoke. A host can report
// any serial number, so a report can prevent a revocation, but never cause one.
func (r *Revocation) classify(certificates []snapshot.FoundCertificate, names []string) (toRevoke []openbao.IssuedCertificate) {
	isSelected := func(host string) bool { return slices.Contains(names, host) }
	for _, found := range certificates {
		others := lists.Subtract(lists.Union(found.Owners, found.Reporters...), names...)
		listed := ListedCertificate{
			IssuedCertificate: found.IssuedCertificate,
			Hosts:             append([]string{}, others...), // never null in JSON
			ReportedBy:        found.Reporters,
			Command:           found.Revoke().String() + " && " + termsafe.Command("bao", "read", found.Mount+"/crl/rotate"),
			SelectedReporters: lists.Filter(found.Reporters, isSelected),
		}
		matchesRole := slices.ContainsFunc(found.Owners, isSelected)
		switch {
		case matchesRole && len(others) == 0:
			toRevoke = append(toRevoke, found.IssuedCertificate)
		case matchesRole, len(listed.SelectedReporters) > 0:
			r.Shared = append(r.Shared, listed)
		case found.IsExplained && len(found.Reporters) > 0: // another host has it, from its own role
		case found.SharesName:
			r.Shared = append(r.Shared, listed)
		case !found.IsExplained:
			r.Unexplained = append(r.Unexplained, listed)
		}
	}
	slices.SortStableFunc(r.Unexplained, func(a, b ListedCertificate) int { return b.NotBefore.Compare(a.NotBefore) })
	return toRevoke
}

// describeUnstored describes the certificates of which the search has found no record.
func (r *Revocation) describeUnstored(search *snapshot.Search) {
	for _, h := range search.Hosts {
		for _, c := range h.Certificates {
			if c.Estimated {
				r.AddBlocker(describeUnrevocable(c))
			}
		}
		var entries []string
		for _, reported := range search.NotFound[h.Name] {
			if !hasExpired(h, reported.Name) {
				entries = append(entries, reported.Name+", serial number "+reported.Serial)
			}
		}
		if len(entries) > 0 {
			r.Unrevocable = append(r.Unrevocable, "the certificates that "+h.Name+" reports, but that omen cannot find in OpenBao: "+strings.Join(entries, "; "))
		}
	}
}

// hasExpired reports whether the host's last login is too long ago for the named certificate to be valid.
// OpenBao deletes expired certificates, so a missing record is then expected.
func hasExpired(h *snapshot.Host, certificate string) bool {
	c := h.Certificate(certificate)
	if c == nil || c.Lifetime() == 0 {
		return false
	}
	now := time.Now()
	return condition.LatestExpiry(h.Host, c.Lifetime(), now).Before(now)
}

// describeUnsearched describes the mounts that the search could not cover.
func (r *Revocation) describeUnsearched(search *snapshot.Search) {
	for _, mount := range search.SkippedMounts {
		if mount.IsGranted {
			r.Unrevocable = append(r.Unrevocable, fmt.Sprintf("any certificate from %s, which the host's policy grants: %v", mount.Path, mount.Err))
		} else {
			r.Unchecked = append(r.Unchecked, fmt.Sprintf("%s, which the host may have used: %v", mount.Path, mount.Err))
		}
	}
	for _, host := range search.UnreadPolicies {
		r.Unchecked = append(r.Unchecked, "whether "+host+" may use further PKI mounts, because its policy could not be read")
	}
}

// describeUnrevocable describes a certificate that cannot be revoked because its role has no_store
// set.
func describeUnrevocable(c *snapshot.Certificate) string {
	until := "for the maximum lifetime of " + c.PKIRole.Mount
	if !c.NotAfter.IsZero() {
		until = "until " + termsafe.Time(c.NotAfter) + " at the latest"
	}
	return fmt.Sprintf("%s (%s), valid %s, because %s does not store certificates (no_store)", c.Name, strings.Join(c.Names, ", "), until, c.Role)
}
