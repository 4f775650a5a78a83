// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"fmt"
	"strings"
	"time"
)

// reloadLimit limits the time for which a running reload excuses its service.
const reloadLimit = 5 * time.Minute

// A snapshot has Omen's status and the facts at one time.
type snapshot struct {
	status
	facts
}

func statusRules() []rule[snapshot] {
	return []rule[snapshot]{
		{"healthy", (*run).checkHealthy},
		{"in use", (*run).checkInUse},
		{"a problem", (*run).checkProblems},
	}
}

// mustWork reports whether a site has to be valid on a healthy host.
func (r *run) mustWork(s site, f facts) bool {
	h, leaf := s.server.host, f.sites[s].leaf
	switch {
	case s.server.isStopped, h.isLost:
		return false
	case serverOf(r.certificateFor(h, s.name)) != s.server.name:
		return false // fleet.toml does not give this name to the server
	case leaf != nil && time.Now().After(leaf.NotAfter):
		return true
	case serverOf(r.written.hooked.certificate) == s.server.name:
		return time.Since(h.hangingSince) > reloadLimit
	}
	return true
}

// isInstalled reports whether the certificate in a site's files has the site's name. A host does not
// know fleet.toml, so its own claims concern only such sites.
func (f facts) isInstalled(s site) bool {
	installed := f.hosts[s.server.host].installed[s.certificate]
	return installed != nil && covers(installed.DNSNames, s.name)
}

func (r *run) checkHealthy(s snapshot) (messages []string) {
	for site, seen := range s.sites {
		if !r.mustWork(site, s.facts) {
			continue
		}
		h := site.server.host
		isHealthy := s.callsHealthy(h) || s.Healthy == len(r.hosts)
		if seen.err == nil {
			if isHealthy && s.revoked[serialOf(seen.leaf)] {
				messages = append(messages, fmt.Sprintf("omen status calls the host healthy, but %s presents a revoked certificate", site))
			}
			continue
		}
		if isHealthy {
			messages = append(messages, fmt.Sprintf("omen status calls the host healthy, but %s is down: %v", site, seen.err))
		}
		if !s.agents[h].hasAlarm() && s.isInstalled(site) {
			messages = append(messages, fmt.Sprintf("omen-agent status has the level %q, but %s is down: %v", s.agents[h].Level, site, seen.err))
		}
	}
	return messages
}

func (r *run) checkInUse(s snapshot) (messages []string) {
	for h, agent := range s.agents {
		for _, c := range agent.Certificates {
			if c.Observed == "in-use" {
				messages = append(messages, r.checkSitesOf(target{h.index, strings.TrimSuffix(c.Name, renamedSuffix)}, s.facts)...)
			}
		}
	}
	return messages
}

// checkSitesOf checks the sites of a certificate that Omen calls "in use".
func (r *run) checkSitesOf(t target, f facts) (messages []string) {
	h := r.hosts[t.host]
	for site, seen := range f.sites {
		switch {
		case t != (target{site.server.host.index, site.certificate}), !f.isInstalled(site), !r.mustWork(site, f):
		case seen.err != nil:
			messages = append(messages, fmt.Sprintf("%s is down: %v", site, seen.err))
		case !seen.leaf.Equal(f.hosts[h].installed[t.certificate]):
			messages = append(messages, fmt.Sprintf("%s does not present the installed certificate", site))
		}
	}
	return messages
}

// checkProblems accepts a problem only on a host that the test has made faulty.
func (r *run) checkProblems(s snapshot) (messages []string) {
	correct := 0
	for h, agent := range s.agents {
		if h.isFaulty {
			continue
		}
		correct++
		problems := s.problems(h)
		if agent.hasAlarm() {
			problems = append(problems, "omen-agent status has the level "+agent.Level)
		}
		if agent.Failure != nil {
			problems = append(problems, "omen-agent has recorded the failure "+string(agent.Failure))
		}
		if agent.reportError != "" {
			problems = append(problems, agent.reportError)
		}
		for _, problem := range problems {
			messages = append(messages, fmt.Sprintf("the setup of %s is correct, but: %s", h.Name, problem))
		}
	}
	if s.Healthy < correct {
		messages = append(messages, fmt.Sprintf("%d hosts have a correct setup, but omen status counts %d as healthy", correct, s.Healthy))
	}
	for _, f := range s.Findings {
		if f.Host == "" && f.needsAttention() {
			messages = append(messages, "OpenBao's setup is correct, but: "+f.Message)
		}
	}
	return messages
}
