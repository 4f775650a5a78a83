// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
)

// A status holds the output of Omen's status commands after a fresh report.
type status struct {
	Healthy  int       `json:"healthy"`
	Findings []finding `json:"findings"`
	agents   map[*host]agentStatus
}

type finding struct {
	Level   string   `json:"level"`
	Host    string   `json:"host"`
	Affects []string `json:"affects"`
	Message string   `json:"message"`
	Command string   `json:"command"`
	OnHost  bool     `json:"run_on_host"`
}

type agentStatus struct {
	Level        string          `json:"level"`
	Failure      json.RawMessage `json:"failure"`
	Certificates []struct {
		Name     string `json:"name"`
		Observed string `json:"observed"`
	} `json:"certificates"`
	reportError string
}

func (r *run) readStatus() status {
	s := status{agents: map[*host]agentStatus{}}
	for _, h := range r.hosts {
		if h.isLost {
			continue
		}
		var agent agentStatus
		if output, ok := h.Shell("timeout 60 omen-agent report"); !ok {
			agent.reportError = "omen-agent report has failed: " + output
		}
		// The rules check the JSON instead of the exit code, and decode fails without any JSON.
		r.decode(r.must(h.Shell, "timeout 60 omen-agent status --json 2>/dev/null || true"), &agent)
		r.t.Logf("omen-agent status on %s: %s %v %s", h.Name, agent.Level, agent.Certificates, agent.reportError)
		s.agents[h] = agent
	}
	r.decode(r.must(r.Operator, "omen status --json || [ $? = 10 ]"), &s)
	for _, f := range s.Findings {
		r.t.Logf("omen status: %s %s: %s [%s]", f.Host, f.Level, f.Message, f.Command)
	}
	return s
}

// decode reads the first JSON object in a command's output.
func (r *run) decode(output string, value any) {
	_, rest, _ := strings.Cut(output, "{")
	if err := json.NewDecoder(strings.NewReader("{" + rest)).Decode(value); err != nil {
		r.t.Fatalf("decode JSON: %v\n%s", err, output)
	}
}

// problems returns the problems and warnings that omen status has for a host.
func (s status) problems(h *host) []string {
	var messages []string
	for _, f := range s.Findings {
		if f.isAbout(h) && f.needsAttention() {
			messages = append(messages, f.Message)
		}
	}
	return messages
}

// callsHealthy reports whether h may be among the hosts that omen status counts as healthy. A host with a note is,
// and a waiting host is not. Their findings have the same level, so the count decides.
func (s status) callsHealthy(h *host) bool {
	if s.problems(h) != nil {
		return false
	}
	if !s.mentions(h) {
		return s.Healthy > 0
	}
	unmentioned := 0
	for other := range s.agents {
		if !s.mentions(other) {
			unmentioned++
		}
	}
	return s.Healthy > unmentioned
}

func (s status) mentions(h *host) bool {
	return slices.ContainsFunc(s.Findings, func(f finding) bool { return f.isAbout(h) })
}

func (f finding) isAbout(h *host) bool { return f.Host == h.Name || slices.Contains(f.Affects, h.Name) }

// needsAttention leaves out the level not-checked, which notes have too.
func (f finding) needsAttention() bool { return f.Level == "problem" || f.Level == "warning" }

func (a agentStatus) hasAlarm() bool { return a.Level == "warning" || a.Level == "critical" }

// A plan is the output of omen apply before it changes a host.
type plan string

// section returns the lines about one host.
func (p plan) section(h *host) string {
	return strings.Join(regexp.MustCompile(`(?m)^[+~] (\S+, )*`+h.Name+`\b.*\n( .*\n)*`).FindAllString(string(p), -1), "")
}

// actions returns "reload" or "restart" each time that the plan announces it for a server.
func (p plan) actions(s *server) []string {
	var actions []string
	for _, match := range regexp.MustCompile(`(\S+): (?:renew, and )?(?:reload or )?(reload|restart) `).FindAllStringSubmatch(p.section(s.host), -1) {
		if serverOf(strings.TrimSuffix(match[1], renamedSuffix)) == s.name {
			actions = append(actions, match[2])
		}
	}
	return actions
}

func (p plan) removes(s site) bool {
	return slices.ContainsFunc(regexp.MustCompile(`: remove (.*)`).FindAllStringSubmatch(p.section(s.server.host), -1), func(match []string) bool {
		return covers(strings.Split(match[1], ", "), s.name)
	})
}

func (p plan) moves(s site) bool {
	return strings.Contains(string(p), s.name+" moves from "+s.certificate)
}

// revocationClaims returns the serial numbers that a command calls revoked, and those that it lists otherwise.
func (r *run) revocationClaims(c *command) (revoked, listed []string) {
	if c.has("--json") {
		var fields map[string]json.RawMessage
		r.decode(c.output, &fields)
		for key, value := range fields {
			if key == "revoked" {
				revoked = serialsIn(string(value))
			} else {
				listed = append(listed, serialsIn(string(value))...)
			}
		}
		return revoked, listed
	}
	for line := range strings.Lines(c.output) {
		if strings.HasPrefix(line, "revoked: ") || strings.Contains(line, "revoke the certificate ") {
			revoked = append(revoked, serialsIn(line)...)
		} else {
			listed = append(listed, serialsIn(line)...)
		}
	}
	return revoked, listed
}

func serialsIn(text string) []string {
	var serials []string
	for _, match := range regexp.MustCompile(`[0-9a-f]{2}([:-][0-9a-f]{2}){15,}`).FindAllString(text, -1) {
		serials = append(serials, strings.NewReplacer(":", "", "-", "").Replace(match))
	}
	return serials
}
