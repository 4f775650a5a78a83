// SPDX-License-Identifier: Apache-2.0

// Package randomedits applies random edits of fleet.toml to a real host, mixed with failures. After each
// apply, it checks that no service outside the plan was touched, that every service could restart, and
// that "undone" is true. Start with [Run].
package randomedits

import (
	"fmt"
	"math/rand/v2"
	"regexp"
	"strings"
	"testing"
)

// A Shell runs a script as root, and returns its output and whether it succeeded.
type Shell func(script string) (output string, ok bool)

// Fleet is an operator's machine, and a host with omen-agent and nginx's program.
type Fleet struct {
	Operator, Host Shell
	HostName       string
	Domain         string
	Header         string // the start of fleet.toml, which ends inside the host's table
	HasSystemd     bool
}

// A Kind selects the failure or manual change that accompanies a random edit.
type Kind string

// The kinds of steps.
const (
	Edit        Kind = "edit"
	FailingHook Kind = "failing hook"
	Unreachable Kind = "unreachable host"
	Interrupted Kind = "interrupted apply"
	HandEdit    Kind = "hand edit"
	Reformatted Kind = "reformatted file"
	Pruned      Kind = "pruned service"
)

// Kinds returns all kinds of steps.
func Kinds() []Kind {
	return []Kind{FailingHook, Reformatted, Interrupted, Unreachable, HandEdit, Pruned, Edit}
}

type run struct {
	Fleet
	t         *testing.T
	random    *rand.Rand
	file      file // the last file that was applied in full
	wasKilled bool // whether the host could not finish or undo its last change
}

// Run takes one step of each given kind. The same seed gives the same edits.
func Run(t *testing.T, f Fleet, seed uint64, kinds []Kind) {
	t.Helper()
	r := &run{Fleet: f, t: t, random: rand.New(rand.NewPCG(seed, 0))}
	r.installServices()
	r.converge(file{})
	for i, kind := range kinds {
		t.Logf("seed %d, step %d: %s", seed, i, kind)
		r.step(kind)
	}
}

func (r *run) step(kind Kind) {
	next := r.file.edited(r.random)
	broken := next
	switch kind {
	case FailingHook:
		broken.hook = "fail"
		broken.choices[clientSlot] = (r.file.choices[clientSlot] + 1) % len(alternatives()[clientSlot])
		r.wantOutput(r.apply(broken), "Failed on", undone)
		next = r.file
	case Interrupted:
		broken.hook = "kill"
		r.must(r.Host, "touch /run/kill-join")
		r.wantOutput(r.apply(broken), "Failed on")
		r.wasKilled = true
		r.converge([]file{r.file, broken}[r.random.IntN(2)])
	case Unreachable:
		broken.isUnreachable = true
		r.apply(broken)
		next = []file{r.file, next}[r.random.IntN(2)]
	case HandEdit:
		r.must(r.Host, "sed -i s/from-fleet/by-hand/ "+agentConfig+" && omen-agent report")
		r.wantOutput(r.apply(next), "a hand edit conflicts", unchanged, "omen apply --force "+r.HostName)
		r.apply(next, "--force", r.HostName)
	case Reformatted:
		r.must(r.Host, `sed -i -e '/^#/d; s/\r$//; s/ = /=/; s/^\[alarm\]/[ "Alarm" ]/; s/$/\r/' `+agentConfig+" && truncate -s -2 "+agentConfig)
	case Pruned:
		broken.lacksBlog = true
		r.wantOutput(r.apply(broken, "--force", r.HostName), "still presents it")
	case Edit:
	}
	r.converge(next)
}

func (r *run) converge(f file) {
	r.wantOutput(r.apply(f), "exit code 0")
	r.must(r.Operator, "omen plan --prune --strict")
	status := r.must(r.Host, "omen-agent verify && omen-agent status --output json")
	if strings.Contains(status, `"failure"`) {
		r.t.Fatalf("the host has recorded a failure:\n%s", status)
	}
	if r.HasSystemd {
		r.must(r.Operator, "omen status")
	}
	r.file = f
	r.wasKilled = false
}

const (
	undone    = "all changes on this host were undone"
	unchanged = "nothing was changed on this host"
)

// apply applies a file, checks what must hold after any apply, and returns the output.
func (r *run) apply(f file, args ...string) string {
	r.write(r.Operator, "fleet.toml", f.render(r.Fleet))
	hostBefore, servicesBefore := r.describeHost(), r.describeServices()
	output := r.must(r.Operator, "omen apply --yes --prune "+strings.Join(args, " ")+" 2>&1; echo exit code $?")
	r.t.Log(output)
	plan, _, _ := strings.Cut(output, "Updating ")
	for service, after := range r.describeServices() {
		isPlanned := regexp.MustCompile(service+`[0-9]?: (renew, and )?(reload|restart) `).MatchString(plan) || r.wasKilled && strings.Contains(plan, "was interrupted")
		if after != servicesBefore[service] && !isPlanned {
			r.t.Fatalf("%s was touched outside the plan: %q became %q", service, servicesBefore[service], after)
		}
		r.must(r.Host, fmt.Sprintf("kill -0 $(cat /run/%[1]s.pid) && /usr/sbin/nginx -t -c /etc/%[1]s.conf", service))
	}
	if after := r.describeHost(); after != hostBefore && (strings.Contains(output, undone) || strings.Contains(output, unchanged) || f.isUnreachable) {
		r.t.Fatalf("the host was\n%s\nand is\n%s", hostBefore, after)
	}
	return output
}

func (r *run) wantOutput(output string, parts ...string) {
	for _, part := range parts {
		if !strings.Contains(output, part) {
			r.t.Fatalf("the output lacks %q", part)
		}
	}
}

func (r *run) must(shell Shell, script string) string {
	output, ok := shell(script)
	if !ok {
		r.t.Fatalf("%s failed:\n%s", script, output)
	}
	return output
}

func (r *run) write(shell Shell, path, text string) {
	r.must(shell, "cat >"+path+" <<'END'\n"+text+"\nEND")
}
