// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"regexp"
	"slices"
	"strings"
)

const (
	undone    = "all changes on this host were undone"
	unchanged = "nothing was changed on this host"
)

func commandRules() []rule[*command] {
	return []rule[*command]{
		{"in use", (*run).checkAppliedInUse},
		{"a problem", (*run).checkFailureHasCause},
		{"apply succeeded", (*run).checkApplySucceeded},
		{"blocked", (*run).checkBlocked},
		{"login_key", (*run).checkGains},
		{"reload", (*run).checkNotRestarted},
		{"revoked", (*run).checkRevoked},
		{"revoked", (*run).checkOthersNotRevoked},
		{"Run:", (*run).checkHintWasSafe},
		{"Run:", (*run).checkNoFatalRestartHint},
		{"the plan is complete", (*run).checkOnlyPlannedChanges},
		{"services survive", (*run).checkServersSurvive},
		{"undone", (*run).checkUndone},
		{"withdrawn", (*run).checkWithdrawn},
	}
}

func (r *run) checkAppliedInUse(c *command) (messages []string) {
	for h, seen := range c.after.hosts {
		for certificate, installed := range seen.installed {
			line := fmt.Sprintf(`(?m)^%s +(%s%s? +)?%s in use`, h.Name, certificate, renamedSuffix, regexp.QuoteMeta(installed.Subject.CommonName))
			if regexp.MustCompile(line).MatchString(c.output) {
				messages = append(messages, r.checkSitesOf(target{h.index, certificate}, c.after)...)
			}
		}
	}
	return messages
}

func (r *run) checkFailureHasCause(c *command) []string {
	if c.code == 0 || slices.ContainsFunc(r.hosts, func(h *host) bool { return h.isFaulty }) {
		return nil
	}
	return []string{fmt.Sprintf("the setup is correct, but the command has exited with %d", c.code)}
}

// lostSites returns the sites that a command has taken down, although no plan has announced it.
func (r *run) lostSites(c *command) (sites []site) {
	for site, before := range c.before.sites {
		isLost := before.err == nil && c.after.sites[site].err != nil
		if isLost && !r.isLossAnnounced(site) {
			sites = append(sites, site)
		}
	}
	return sites
}

// isLossAnnounced reports whether a plan has said that a site loses its name. A plan that removes a name
// and also adds it, as a wildcard or to another certificate, has not said so.
func (r *run) isLossAnnounced(s site) bool {
	switch r.certificateFor(s.server.host, s.name) {
	case s.certificate:
		return false
	case "":
		return slices.ContainsFunc(r.plans, func(p plan) bool { return p.removes(s) })
	}
	return slices.ContainsFunc(r.plans, func(p plan) bool { return p.moves(s) })
}

func (r *run) checkApplySucceeded(c *command) (messages []string) {
	if !c.has("apply") || c.code != 0 {
		return nil
	}
	for _, site := range r.lostSites(c) {
		messages = append(messages, fmt.Sprintf("%s worked, and is down: %v", site, c.after.sites[site].err))
	}
	for s, after := range c.after.servers {
		if after.hasFailed && c.plan.actions(s) != nil {
			messages = append(messages, fmt.Sprintf("%s is in the plan, and has failed", s))
		}
	}
	return messages
}

func (c *command) hookHasStopped(s *server) bool {
	return c.before.servers[s].hookStops != c.after.servers[s].hookStops
}

// announcedActions returns what a command may do to a server. Without a plan, the applied file decides.
func (r *run) announcedActions(c *command, s *server) []string {
	resumes := r.wasKilled && strings.Contains(c.plan.section(s.host), "was interrupted")
	switch {
	case c.has("apply") && !resumes:
		return c.plan.actions(s)
	case r.file.hooked == (target{s.host.index, s.name}):
		return []string{"reload"}
	}
	return []string{r.action(s.name)}
}

func (r *run) checkNotRestarted(c *command) (messages []string) {
	for s, before := range c.before.servers {
		switch after := c.after.servers[s]; {
		case before.pid == "", c.hookHasStopped(s), slices.Contains(r.announcedActions(c, s), "restart"):
		case after.pid != before.pid:
			messages = append(messages, fmt.Sprintf("%s was restarted: its process %s became %q", s, before.pid, after.pid))
		}
	}
	return messages
}

func (r *run) checkHintWasSafe(c *command) (messages []string) {
	if !c.isHint {
		return nil
	}
	for _, site := range r.lostSites(c) {
		if !c.hookHasStopped(site.server) {
			messages = append(messages, fmt.Sprintf("%s worked, and is down after %q: %v", site, c.line, c.after.sites[site].err))
		}
	}
	return messages
}

func (r *run) checkNoFatalRestartHint(c *command) (messages []string) {
	for s, after := range c.after.servers {
		if after.pid == "" || after.canStart {
			continue
		}
		if hint := regexp.MustCompile(`action = "restart"|systemctl restart ` + s.name).FindString(c.output); hint != "" {
			messages = append(messages, fmt.Sprintf("the output suggests %s, but %s would not start again", hint, s))
		}
	}
	return messages
}

func (r *run) checkOnlyPlannedChanges(c *command) (messages []string) {
	for s, before := range c.before.servers {
		if before.pid == "" || r.announcedActions(c, s) != nil {
			continue
		}
		if before.loads != c.after.servers[s].loads {
			messages = append(messages, fmt.Sprintf("%s has loaded its files again", s))
		}
		for certificate, installed := range c.before.hosts[s.host].installed {
			if serverOf(certificate) == s.name && !installed.Equal(c.after.hosts[s.host].installed[certificate]) {
				messages = append(messages, fmt.Sprintf("the certificate %s of %s has changed", certificate, s))
			}
		}
	}
	return messages
}

// checkServersSurvive checks that each server stays running or stopped, and keeps its files until a
// successor serves its sites.
func (r *run) checkServersSurvive(c *command) (messages []string) {
	for s, before := range c.before.servers {
		after := c.after.servers[s]
		isReplaced := s.isStopped && c.after.sites[s.sites[0]].err == nil
		switch {
		case !before.canStart, isReplaced && after.pid == "":
		case !after.canStart:
			messages = append(messages, fmt.Sprintf("%s can no longer start", s))
		case before.pid != "" && after.pid == "":
			messages = append(messages, fmt.Sprintf("%s no longer runs", s))
		case s.isStopped && after.pid != "":
			messages = append(messages, fmt.Sprintf("%s was stopped on purpose, and runs", s))
		}
	}
	return messages
}

func (r *run) checkUndone(c *command) (messages []string) {
	if !c.has("apply") {
		return nil
	}
	saysUndone := strings.Contains(c.output, undone) || strings.Contains(c.output, unchanged)
	for h, before := range c.before.hosts {
		isClaimed := saysUndone && strings.Contains(c.output, "Failed on "+h.Name)
		if !isClaimed && !r.written.isUnreachable[h.index] {
			continue
		}
		if after := c.after.hosts[h]; after.files != before.files {
			messages = append(messages, fmt.Sprintf("%s was\n%s\nand is\n%s", h.Name, before.files, after.files))
		}
		for site, after := range c.after.sites {
			isLost := after.err != nil && c.before.sites[site].err == nil
			if isLost && site.server.host == h {
				messages = append(messages, fmt.Sprintf("%s worked, and is down: %v", site, after.err))
			}
		}
	}
	return messages
}
