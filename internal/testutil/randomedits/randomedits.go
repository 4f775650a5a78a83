// SPDX-License-Identifier: Apache-2.0

// Package randomedits applies random edits of fleet.toml to real hosts, mixed with failures, and checks
// that what Omen says about them is true. Start with [Run].
//
// The steps in steps*.go create situations. Every command that they run goes through command.go, which
// compares Omen's claims (claims*.go) with the facts (observer.go, session.go) by the rules in rules_*.go.
// No rule knows which step is running, and the observer uses Omen's code only to access a host's TPM.
package randomedits

import (
	"crypto/x509"
	"math/rand/v2"
	"testing"
)

// A Shell runs a script as root, and returns its output and whether it succeeded.
type Shell func(script string) (output string, ok bool)

// A Host is a machine with omen-agent, openssl, curl and nginx's program.
type Host struct {
	Name  string
	Shell Shell
}

// Fleet is an operator's machine and its hosts. A fleet without systemd has one host. A fleet with
// systemd has two, whose nginx.service already uses a certificate for the host's name.
type Fleet struct {
	Operator   Shell // has OpenBao's environment variables
	Hosts      []Host
	Domain     string
	Server     string // the address at which hosts reach OpenBao
	Namespace  string
	HasSystemd bool
}

// A Step is a failure or manual change that accompanies an edit. It begins and ends with a correct
// setup, so steps can run in any order.
type Step struct {
	name string
	take func(*run)
}

// ShortSequence returns a few steps that need neither systemd nor a second host.
func ShortSequence() []Step {
	return []Step{
		{"failing-hook", (*run).failHook},
		{"reformatted-file", (*run).reformatFile},
		{"interrupted-apply", (*run).interruptApply},
		{"withdrawals", (*run).withdrawFromWaitingHost},
		{"hand-edit", (*run).editByHand},
		{"wrong-certificate", (*run).presentWrongCertificate},
		{"site-files", (*run).editOmensFiles},
		{"pruned-service", (*run).pruneService},
		{"revoked-host", (*run).revokeHost},
		{"undone-edit", (*run).undoFailedEdit},
	}
}

// SlowSeedFactor divides the seeds whose sequence includes a step that waits for five minutes.
const SlowSeedFactor = 3

// LongSequence returns the steps for a fleet with systemd, in an order that depends on the seed.
func LongSequence(seed uint64) []Step {
	steps := append(ShortSequence(), []Step{
		{"unreachable-host", (*run).cutOffHost},
		{"gains-before-login-key", (*run).gainBeforeLoginKey},
		{"mistyped-tpm", (*run).mistypeTPM},
		{"name-to-other-host", (*run).moveNameToOtherHost},
		{"name-to-other-certificate", (*run).moveNameWithinHost},
		{"name-before-site", (*run).addNameBeforeSite},
		{"wildcard", (*run).changeWildcards},
		{"lost-host", (*run).loseHost},
		{"stopped-server", (*run).stopServer},
		{"replaced-server", (*run).replaceServer},
		{"broken-configuration", (*run).breakConfiguration},
		{"stopping-hook", (*run).stopInHook},
		{"hanging-hook", (*run).hangInHook},
	}...)
	if seed%SlowSeedFactor == 0 {
		steps = append(steps, Step{"overdue-hook", (*run).hangBeyondLimit})
	}
	rand.New(rand.NewPCG(seed, 0)).Shuffle(len(steps), func(i, j int) { steps[i], steps[j] = steps[j], steps[i] })
	return steps
}

type run struct {
	Fleet
	t       *testing.T
	random  *rand.Rand
	hosts   []*host
	roots   *x509.CertPool
	file    file      // the last file that was applied in full
	written file      // the present content of fleet.toml
	plans   []plan    // the plans since a file was last applied in full
	hints   []finding // the findings of the last omen status that have a command
	planted siteObjects
	// wasKilled is set while a host could not finish or undo its last change.
	wasKilled bool
}

// Run takes each step as a subtest, and stops after the first failure. The same seed gives a step the
// same random numbers, also if -run leaves other steps out.
func Run(t *testing.T, f Fleet, seed uint64, steps []Step) {
	t.Helper()
	t.Logf("seed %d", seed)
	r := &run{Fleet: f, t: t, random: rand.New(rand.NewPCG(seed, 0))}
	defer func() {
		if t.Failed() {
			r.logJournals(t)
			t.Logf("seed %d has failed", seed)
		}
	}()
	r.setUp()
	for i, step := range steps {
		hasPassed := t.Run(step.name, func(t *testing.T) {
			r.t = t
			r.random = rand.New(rand.NewPCG(seed, uint64(i)+1))
			r.plantBetweenSteps()
			step.take(r)
			r.checkPlanted()
		})
		if !hasPassed {
			return
		}
	}
}

func pick[T any](r *run, choices ...T) T { return choices[r.random.IntN(len(choices))] }

// chooses decides at random whether a step takes the described variant.
func (r *run) chooses(variant string) bool {
	isChosen := pick(r, false, true)
	r.t.Logf("variant: %s: %t", variant, isChosen)
	return isChosen
}

func (r *run) must(shell Shell, script string) string {
	r.t.Helper()
	output, ok := shell(script)
	if !ok {
		r.t.Fatalf("%s failed:\n%s", script, output)
	}
	return output
}

func (r *run) write(shell Shell, path, text string) {
	r.must(shell, "cat >"+path+" <<'END'\n"+text+"\nEND")
}

func (r *run) logJournals(t *testing.T) {
	output, _ := r.Operator("cat fleet.toml; omen status")
	t.Logf("the operator's machine:\n%s", output)
	script := "timeout 30 omen-agent status; tail -n 8 /run/*.log"
	if r.HasSystemd {
		script += "; journalctl --no-hostname -n 100 -u 'omen*' -u nginx -u shop -u blog -u store"
	}
	for _, h := range r.hosts {
		output, _ := h.Shell(script)
		t.Logf("%s:\n%s", h.Name, output)
	}
}
