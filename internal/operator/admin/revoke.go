// SPDX-License-Identifier: Apache-2.0

package admin

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
)

// Revocation is what became of a host's certificates.
type Revocation struct {
	Revoked []openbao.Issued `json:"revoked"` // grows while the plan is done
	Shared  []Shared         `json:"shared"`  // not revoked
	Missing []string         `json:"missing"` // what it may have, and OpenBao does not keep
}

// Shared is a certificate that may belong to other hosts.
type Shared struct {
	openbao.Issued
	Hosts []string `json:"hosts"`
}

// Revoke revokes the certificates that only these hosts can have.
func Revoke(bao *openbao.Client, names ...string) (*Plan, *Revocation) {
	p, r, hosts := &Plan{bao: bao, continueOnError: true}, new(Revocation), Hosts(bao, Query{})
	index, mounts := buildRoleIndex(bao, hosts), []string{}
	if hosts = slices.DeleteFunc(hosts, func(h *Host) bool { return !slices.Contains(names, h.Name) }); len(hosts) == 0 {
		bao.Fail(hostNotFound(names...))
	}
	for _, h := range hosts {
		for _, c := range h.Certificates {
			if mounts = fleet.Union(mounts, c.PKIRole.Mount); c.AtLatest {
				r.Missing = append(r.Missing, c.describeUnstored())
			}
		}
	}
	if err := bao.CheckPKI(); err != nil { // the other mounts are still worth revoking in
		r.Missing = append(r.Missing, "certificates that cannot be listed: "+err.Error())
	}
	for _, h := range hosts {
		if h.ReportsWithoutRoles() {
			r.Missing = append(r.Missing, "the certificates that "+h.Name+" reports: it has no PKI role that this token can see")
		}
	}
	for _, mount := range mounts {
		r.planMount(p, index, mount, names)
	}
	return p, r
}

// planMount adds the steps for one mount.
func (r *Revocation) planMount(p *Plan, index *roleIndex, mount string, names []string) {
	before := len(p.Steps)
	for _, issued := range p.bao.Issued(mount) {
		var owners []string
		for _, c := range index.candidates(issued) {
			owners = fleet.Union(owners, c.PKIRole.Host())
		}
		switch others := fleet.Minus(owners, names...); {
		case len(others) == len(owners):
		case len(others) > 0:
			r.Shared = append(r.Shared, Shared{issued, others})
		default:
			p.add(issued.Serial+" is revoked", issued.Revoke()).action = func(*openbao.Client) error {
				r.Revoked = append(r.Revoked, issued)
				return nil
			}
		}
	}
	if len(p.Steps) > before { // with auto_rebuild, OpenBao would wait until the list is about to expire
		p.add("the revocation list of " + mount + " is rebuilt").action = func(bao *openbao.Client) error {
			bao.Read(mount + "/crl/rotate")
			return bao.Err()
		}
	}
}

// describeUnstored describes a certificate that OpenBao does not store.
func (c *Certificate) describeUnstored() string {
	until := "for as long as " + c.PKIRole.Mount + " lets them live"
	if !c.Ends.IsZero() {
		until = "until " + c.Ends.UTC().Format(time.RFC3339) + " at the latest"
	}
	return fmt.Sprintf("%s (%s), good %s: %s keeps none (no_store)", c.Name, strings.Join(c.Names, ", "), until, c.Role)
}
