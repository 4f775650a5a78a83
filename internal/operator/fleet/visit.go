// SPDX-License-Identifier: Apache-2.0

package fleet

import (
	"slices"
	"strings"

	"github.com/hashicorp/go-version"

	"funlab.casa/omen/internal/operator/openbao"
)

// visit decides what omen apply does on a host by ssh: have it join, renew, or upgrade its agent.
func (c *comparison) visit(d *Difference, h *Host, record openbao.Host, l *lag) {
	named := slices.Contains(c.options.Named, h.Name)
	d.first = !record.Seen() || strings.HasPrefix(c.observed.Policies[h.Name], joining)
	byHand := record.Report != nil && record.Report.Document == ""
	upgrades := c.upgrade(d, h, record, named)
	if l.needsRoot || !c.reaches(h, record, named) {
		d.Upgrade = nil
		return
	}
	if !d.first && !byHand {
		d.Again, d.Renews = d.Again || l.joins, Union(l.renews, d.renamed...)
	}
	d.Joins, d.Must = d.first || d.Again || named && !byHand, d.first && !d.Again && !h.Uncertified || named
	if d.Joins || len(d.Renews) > 0 || upgrades || named {
		d.SSH, d.Here = h.SSH.String(), c.options.IsHere != nil && c.options.IsHere(h.SSH)
	}
}

// reaches reports whether ssh is used for a host. One with a TPM ID in the file is enrolled without
// ssh, unless that TPM is uncertified and needs a setting on the host. A blocked host cannot log in.
func (c *comparison) reaches(h *Host, record openbao.Host, named bool) bool {
	_, hasSSH := h.places["ssh"]
	return !c.options.NoSSH && (named || !record.Blocked() && (h.TPM == "" || h.Uncertified || hasSSH && record.Seen()))
}

// Upgrade is the installation of a package on a host.
type Upgrade struct {
	From string `json:"from,omitempty"` // "" if the host has not reported its version
	To   string `json:"to"`
}

// upgrade notes that a host may need the package. A newer agent is only replaced on a named host.
func (c *comparison) upgrade(d *Difference, h *Host, record openbao.Host, named bool) bool {
	u := &Upgrade{To: c.options.Version}
	if record.Report != nil {
		u.From = record.Report.Version
	}
	order, known := CompareVersions(u.From, u.To)
	if u.To == "" || u.From != "" && !named && (!known || order >= 0) {
		return false
	}
	if d.Upgrade = u; known && order < 0 {
		c.diff.Gaps = append(c.diff.Gaps, &Gap{Host: h.Name, Problem: "has omen-agent " + u.From, Remedy: "install the package of " + u.To + " there"})
	}
	return true
}

// CompareVersions orders two versions as programs and packages write them: v0.3.0-rc1, 0.3.0~rc1.
// It reports false if one is no version.
func CompareVersions(a, b string) (order int, known bool) {
	first, errA := version.NewSemver(strings.ReplaceAll(a, "~", "-"))
	second, errB := version.NewSemver(strings.ReplaceAll(b, "~", "-"))
	if errA != nil || errB != nil {
		return 0, false
	}
	return first.Compare(second), true
}
