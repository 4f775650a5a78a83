// SPDX-License-Identifier: Apache-2.0

package randomedits

import (
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/internal/testutil/must"
)

// A command is one of Omen's commands, with its result and the facts around it.
type command struct {
	line      string
	host      *host  // where it runs; nil for the operator's machine
	isHint    bool   // whether omen status has printed it after "Run"
	meanwhile func() // what the test does while the command runs; may be nil

	output        string
	code          int
	plan          plan
	before, after facts
}

func (c *command) has(argument string) bool { return slices.Contains(strings.Fields(c.line), argument) }

// A rule returns the facts that contradict one of Omen's claims.
type rule[Subject any] struct {
	claim string
	check func(*run, Subject) []string
}

func violations[Subject any](r *run, rules []rule[Subject], subject Subject) []string {
	var messages []string
	for _, rule := range rules {
		for _, message := range rule.check(r, subject) {
			messages = append(messages, "FALSE CLAIM ["+rule.claim+"]: "+message)
		}
	}
	return messages
}

// execute runs a command, and checks its claims and then those of the status commands.
func (r *run) execute(c *command) *command {
	c.before = r.observe()
	r.runShell(c)
	c.after = r.observe()
	if c.has("apply") {
		text, _, _ := strings.Cut(c.output, "Updating ")
		c.plan = plan(text)
		r.plans = append(r.plans, c.plan)
	}
	for _, message := range violations(r, commandRules(), c) {
		r.t.Error(message)
	}
	r.checkStatus(c.after)
	return c
}

func (r *run) runShell(c *command) {
	shell, prompt := r.Operator, "operator"
	if c.host != nil {
		shell, prompt = c.host.Shell, c.host.Name
	}
	began := time.Now()
	r.t.Logf("%s %s# %s", began.Format(time.TimeOnly), prompt, c.line)
	done := make(chan string, 1)
	go func() {
		// The timeout only catches a command that never ends.
		output, _ := shell("timeout 15m sh -c '" + strings.ReplaceAll(c.line, "'", `'\''`) + "' 2>&1; printf @@$?")
		done <- output
	}()
	if c.meanwhile != nil {
		c.meanwhile()
	}
	output, code, _ := strings.Cut(<-done, "@@")
	r.t.Logf("exit code %s after %s:\n%s", code, time.Since(began).Round(time.Second), output)
	if code == "124" {
		r.t.Fatal("the command has not ended")
	}
	c.output = output
	c.code = must.Get(strconv.Atoi(code))(r.t)
}

// checkStatus compares the status commands with the facts, and ends the step if any rule has failed.
// It starts again only if a server has changed meanwhile, because omen-agent also acts by itself.
func (r *run) checkStatus(f facts) {
	var messages []string
	for range 3 {
		s := r.readStatus()
		r.hints = slices.DeleteFunc(slices.Clone(s.Findings), func(f finding) bool { return f.Command == "" || !f.needsAttention() })
		messages = violations(r, statusRules(), snapshot{s, f})
		if messages == nil {
			break
		}
		earlier := f
		f = r.observe()
		if maps.Equal(earlier.servers, f.servers) {
			break
		}
	}
	for _, message := range messages {
		r.t.Error(message)
	}
	if r.t.Failed() {
		r.t.FailNow()
	}
}

func (r *run) omen(args ...string) *command {
	return r.execute(&command{line: "omen " + strings.Join(args, " ")})
}

const applyLine = "omen apply --yes --prune"

func (r *run) writeFile(f file) {
	r.write(r.Operator, "fleet.toml", r.render(f))
	r.written = f
}

func (r *run) apply(f file, args ...string) *command {
	r.writeFile(f)
	return r.execute(&command{line: applyLine + " " + strings.Join(args, " ")})
}

// converge declares the setup correct, and applies a file in full.
func (r *run) converge(f file, args ...string) {
	r.setFaulty(false)
	for _, h := range r.hosts {
		h.mayBeRefused = false
	}
	r.addSites(f)
	c := r.apply(f, args...)
	for site, seen := range c.after.sites {
		if seen.err != nil && r.mustWork(site, c.after) {
			r.t.Fatalf("the setup is correct and applied, but %s is down: %v", site, seen.err)
		}
	}
	r.setSites(f)
	r.must(r.Operator, "omen plan --prune --strict")
	for _, h := range r.hosts {
		r.must(h.Shell, "omen-agent verify")
	}
	r.file = f
	r.plans = nil
	r.wasKilled = false
}

// followHints runs each command that the last omen status has printed for a host, and confirms its prompts.
func (r *run) followHints() {
	hints := r.hints
	prompting := regexp.MustCompile(`\bomen (apply|enable|unban)\b`)
	for _, h := range r.hosts {
		hasRun := map[string]bool{}
		for _, hint := range hints {
			if hint.Host != h.Name || hasRun[hint.Command] {
				continue
			}
			hasRun[hint.Command] = true
			c := &command{line: prompting.ReplaceAllString(hint.Command, "$0 --yes"), isHint: true}
			if hint.OnHost {
				c.host = h
			}
			r.execute(c)
		}
	}
}

func (r *run) wantOutput(c *command, parts ...string) {
	r.t.Helper()
	for _, part := range parts {
		if !strings.Contains(c.output, part) {
			r.t.Fatalf("the output lacks %q", part)
		}
	}
}

func (r *run) wantSuccess(c *command) {
	r.t.Helper()
	if c.code != 0 {
		r.t.Fatalf("%s has exited with %d", c.line, c.code)
	}
}
