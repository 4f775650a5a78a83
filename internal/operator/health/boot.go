// SPDX-License-Identifier: Apache-2.0

package health

import (
	"cmp"
	"strings"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/planner"
	"funlab.casa/omen/internal/operator/runline"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
)

// BootCoverage counts the hosts that may log in whatever they have booted.
type BootCoverage struct {
	WithoutPolicy  int `json:"without_policy"`
	CouldUseSigned int `json:"could_use_signed"` // those of WithoutPolicy that have Secure Boot in effect
}

func (c *checker) bootCoverage() (coverage BootCoverage) {
	for _, h := range c.hosts {
		if c.hasBootPolicy(h) {
			continue
		}
		coverage.WithoutPolicy++
		if h.HasBootSigners != nil && *h.HasBootSigners {
			coverage.CouldUseSigned++
		}
	}
	return coverage
}

func (c *checker) hasBootPolicy(h *host) bool {
	if len(h.PCRDigests) > 0 || h.SignedBoot.IsEnforced() {
		return true
	}
	for _, name := range h.Roles {
		if role := c.LoginRoles[name].Value; role.EnrolmentMethod != "" {
			return role.EnforcesBoot()
		}
	}
	return h.Boot == "accepted"
}

// checkBootPolicy finds a boot policy that the fleet file or the host's record asks for, but that is
// not in effect.
func (c *checker) checkBootPolicy(h *host) {
	wanted := h.WantedBoot(c.File)
	path := c.HostPath(h.Name)
	plan := planner.PlanBoot(path, wanted, h.Host.Host, nil)
	if plan.Obstacle == "" {
		if len(plan.Changes) > 0 && c.File.Find(h.Name) == wanted {
			c.add(Warning, StepLogin, h.Name, "The host's boot policy differs from %s.", c.File.File).withCommand(runline.Apply())
		}
		return
	}
	for _, b := range c.bootsOf(h) {
		if b.Role == c.current.Role {
			plan = planner.PlanBoot(path, wanted, h.Host.Host, b)
		}
	}
	if len(plan.Changes) > 0 && (plan.Obstacle == "" || plan.NeedsLogin) {
		c.add(Problem, StepLogin, h.Name, "boot = %q is not enforced: the host's boot has not been recorded yet.", wanted.Boot).withCommand(runline.Apply())
		return
	}
	c.add(Problem, StepLogin, h.Name, "boot = %q is not enforced: %s.", wanted.Boot, plan.Obstacle).withHint(capitalize(plan.Hint) + ".")
}

// checkBootExemptions finds a host that fails an enforced check of its role, but is not refused.
func (c *checker) checkBootExemptions(h *host) {
	if len(h.BootExemptions) == 0 {
		return
	}
	var reasons []string
	for _, b := range c.bootsOf(h) {
		reasons = lists.Union(reasons, b.RedactedFindingsOf(h.BootExemptions...)...)
	}
	c.add(Problem, StepLogin, h.Name, "The check %s is not fully enforced, because it would refuse the host: %s.", strings.Join(h.BootExemptions, ", "), strings.Join(reasons, "; ")).
		withHint("The host or its baseline is older than this rule. Repair the host, or add its boot to the baseline. If you do not trust the host, quarantine it.")
}

// explainBootRefusal adds the reasons and the advice to the finding about a refused boot. Findings
// are sent as alerts, so they must not contain kernel options.
func (c *checker) explainBootRefusal(h *host, f *Finding) {
	advice := h.AdviseOnBoot(c.Boots[h.Name].Value)
	if len(advice.Reasons) > 0 {
		f.Message += " Reason: " + strings.Join(advice.Reasons, "; ") + "."
	}
	lines := []string{
		"If you did not expect its boot state to change, quarantine the host: " + termsafe.Command("omen", "quarantine", h.Name, "--revoke"),
		"Otherwise, " + cmp.Or(advice.Hint, `accept the new state with "`+advice.Command+`"`) + ". This finding clears at the host's next login.",
	}
	if advice.HasOptions {
		lines = append(lines, `The changed options are in the output of "omen host".`)
	} else if len(advice.Settings) > 0 {
		lines = append(lines, "Instead of promoting the boot, you can set this in fleet.toml and apply it:")
		lines = append(lines, advice.Settings...)
	}
	f.withHint(strings.Join(lines, "\n")).withCommand(runline.ShowHost(h.Name))
}

func (c *checker) bootsOf(h *host) []*openbao.BootVerdict {
	c.isReadable(StepLogin, []*host{h}, "a boot verdict", c.Boots[h.Name].Err)
	return c.Boots[h.Name].Value
}
