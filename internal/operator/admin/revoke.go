// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"slices"
	"strings"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/snapshot"
	"funlab.casa/omen/internal/util/termsafe"
)

// Revocation is the result of [Revoke].
type Revocation struct {
	Revoked     []openbao.IssuedCertificate `json:"revoked"` // filled in while the plan is executed
	Shared      []SharedCertificate         `json:"shared"`  // not revoked, because other hosts may use them
	Unrevocable []string                    `json:"missing"` // descriptions of certificates that OpenBao cannot list
}

// SharedCertificate is a certificate that may also belong to other hosts, together with the names
// of those hosts.
type SharedCertificate struct {
	openbao.IssuedCertificate
	Hosts []string `json:"hosts"`
}

// Revoke plans to revoke the certificates of the named hosts. It skips certificates that may also
// belong to another host.
func Revoke(bao *openbao.Client, names ...string) (*plan.Plan, *Revocation) {
	p := &plan.Plan{Bao: bao, ContinueOnError: true}
	r := new(Revocation)
	hosts := snapshot.Hosts(bao, snapshot.HostQuery{})
	index := snapshot.BuildRoleIndex(bao, hosts)
	mounts := []string{}
	hosts = slices.DeleteFunc(hosts, func(h *snapshot.Host) bool { return !slices.Contains(names, h.Name) })
	if len(hosts) == 0 {
		bao.Fail(snapshot.HostNotFound(names...))
	}
	for _, h := range hosts {
		for _, c := range h.Certificates {
			mounts = fleet.Union(mounts, c.PKIRole.Mount)
			if c.Estimated {
				r.Unrevocable = append(r.Unrevocable, describeUnrevocable(c))
			}
		}
	}
	if err := bao.CheckPKI(); err != nil { // report the error, but still revoke in the other mounts
		r.Unrevocable = append(r.Unrevocable, "certificates that cannot be listed: "+err.Error())
	}
	for _, h := range hosts {
		if h.ReportsWithoutRoles() {
			r.Unrevocable = append(r.Unrevocable, "the certificates that "+h.Name+" reports, because it has no PKI role that this token can see")
		}
	}
	for _, mount := range mounts {
		r.planMount(p, index, mount, names)
	}
	return p, r
}

// planMount adds the revocation steps for one mount.
func (r *Revocation) planMount(p *plan.Plan, index *snapshot.RoleIndex, mount string, names []string) {
	before := len(p.Steps)
	for _, issued := range p.Bao.ValidCertificates(mount) {
		var owners []string
		for _, c := range index.Candidates(issued) {
			owners = fleet.Union(owners, c.PKIRole.Host())
		}
		switch others := fleet.Subtract(owners, names...); {
		case len(others) == len(owners):
		case len(others) > 0:
			r.Shared = append(r.Shared, SharedCertificate{issued, others})
		default:
			p.Add("revoke the certificate "+issued.Serial, issued.Revoke()).Action = func(*openbao.Client) error {
				r.Revoked = append(r.Revoked, issued)
				return nil
			}
		}
	}
	// Rebuild the CRL now. With auto_rebuild, OpenBao would wait until the CRL is about to expire.
	if len(p.Steps) > before {
		p.Add("rebuild the CRL of " + mount).Action = func(bao *openbao.Client) error {
			bao.Read(mount + "/crl/rotate")
			return bao.Err()
		}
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
