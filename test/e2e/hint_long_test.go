// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
	"funlab.casa/omen/internal/testutil/wait"
)

// A hintTester is a person who does what the hints of omen-agent say. Commands of bao and omen go to
// the operator's shell, all others to the host's.
type hintTester struct {
	*testHost
	ctx      context.Context //nolint:containedctx // that of one test
	t        *testing.T
	operator *testnet.Operator
}

// commandTimeout is how long one command may take.
const commandTimeout = 2 * time.Minute

// A hintCase brings about one situation, and follows its hint.
type hintCase struct {
	name string
	run  func(r *hintTester)
}

// newHintTester makes a world that has only OpenBao and an operator. Hints change what all hosts share.
func newHintTester(t *testing.T, start func(context.Context, *testnet.World, *testnet.Host) error) *hintTester {
	t.Helper()
	ctx, scenario := exclusiveEnv(t)
	scenario.World = must.Get(testnet.New())(t)
	scenario.Spire = must.Get(scenario.World.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	must.OK(t, start(ctx, scenario.World, scenario.Spire))
	return &hintTester{testHost: &testHost{Host: scenario.Spire, env: &testEnv{Story: scenario}}, ctx: ctx, t: t, operator: must.Get(scenario.World.NewOperator(ctx))(t)}
}

// runHintCases gives each row an enrolled host of its own, with the certificates tenant and web.
func runHintCases(t *testing.T, cases []hintCase) {
	t.Helper()
	base := newHintTester(t, func(ctx context.Context, w *testnet.World, h *testnet.Host) error { return w.StartOpenBao(ctx, h, nil) })
	for i, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			r := &hintTester{base.env.addHost(ctx, t, fmt.Sprint("host", i), testnet.Tenant), ctx, t, base.operator}
			r.mustShell("mkdir /etc/web")
			r.appendConfig(fmt.Sprintf(webCertificateTOML, r.names.Server[0]))
			tc.run(r)
		})
	}
}

const webCertificateTOML = `
[[certificate]]
name = "web"
profile = "general"
usage = "server"
common_name = %q
[certificate.files]
folder = "/etc/web/omen"
`

// subtest plays a part as a test of its own, so that what it has bent is put right at its end.
func (r *hintTester) subtest(name string, run func(*hintTester)) {
	r.t.Helper()
	r.t.Run(name, func(t *testing.T) { run(&hintTester{r.testHost, r.ctx, t, r.operator}) })
}

// appendConfig appends lines to agent.toml, whose last table is at first [certificate.files] of web.
func (r *hintTester) appendConfig(lines string) {
	r.t.Helper()
	must.OK(r.t, r.WriteFile(testnet.AgentConfig, append(must.Get(r.ReadFile(testnet.AgentConfig))(r.t), lines+"\n"...), 0o644))
}

// editConfig changes agent.toml by a script of sed.
func (r *hintTester) editConfig(script string) {
	r.t.Helper()
	must.Get(r.Must(r.ctx, "sed", "-i", script, testnet.AgentConfig))(r.t)
}

// tryShell types a line. Lines of the output that were broken for the terminal are joined again.
func (r *hintTester) tryShell(command string) (output string, code int) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, commandTimeout)
	defer cancel()
	var result testnet.Result
	if strings.HasPrefix(command, "bao ") || strings.HasPrefix(command, "omen ") {
		result = must.Get(r.operator.Types(ctx, command))(r.t)
	} else {
		result = must.Get(r.Run(ctx, "sh", "-c", command))(r.t)
	}
	return regexp.MustCompile(`\n {14,}`).ReplaceAllString(result.Stdout+result.Stderr, " "), result.Code
}

// mustShell types a line that has to succeed and to show these words.
func (r *hintTester) mustShell(command string, wants ...string) string {
	r.t.Helper()
	output, code := r.tryShell(command)
	if code != 0 {
		r.t.Fatalf("%s: exit code %d\n%s", command, code, output)
	}
	for _, want := range wants {
		if !strings.Contains(strings.Join(strings.Fields(output), " "), want) {
			r.t.Fatalf("%s does not show %q:\n%s", command, want, output)
		}
	}
	return output
}

// A problem is what a command has printed about one problem.
type problem struct {
	*hintTester
	command, message string
	text             string // from the words on
}

// expectProblem types a line that has to complain with these words.
func (r *hintTester) expectProblem(command, message string) *problem {
	r.t.Helper()
	output, _ := r.tryShell(command)
	index := strings.Index(output, message)
	if index < 0 {
		r.t.Fatalf("%s does not say %q:\n%s", command, message, output)
	}
	return &problem{r, command, message, output[index:]}
}

// expectDoctorProblem is sees for one check of the doctor.
func (r *hintTester) expectDoctorProblem(check, message string) *problem {
	r.t.Helper()
	return r.expectProblem("omen-agent doctor --check "+check, message)
}

// fillPlaceholders puts values in the place of placeholders, given in pairs.
func (p *problem) fillPlaceholders(pairs ...string) *problem {
	p.text = strings.NewReplacer(pairs...).Replace(p.text)
	return p
}

// commandEndPattern is where a sentence goes on after a command.
const commandEndPattern = `[;)\n]|[.,]\s|: a |$| \(| (?:and|before|corrects|for|lets|lists|makes|names|on|or|prints|puts|says|shows|takes|to|what|with)\b`

// suggestedCommand returns the first command of the text that begins with these words.
func (p *problem) suggestedCommand(prefix string) string {
	p.t.Helper()
	match := regexp.MustCompile(`[\s(](` + regexp.QuoteMeta(prefix) + `.*?)(?:` + commandEndPattern + `)`).FindStringSubmatch(p.text)
	if match == nil {
		p.t.Fatalf("%s does not name %s:\n%s", p.command, prefix, p.text)
	}
	p.t.Logf("%s: %s", p.message, match[1])
	return match[1]
}

// runHint types a command of the text, which has to succeed and to show these words.
func (p *problem) runHint(prefix string, wants ...string) *problem {
	p.t.Helper()
	p.mustShell(p.suggestedCommand(prefix), wants...)
	return p
}

// runHintWithArgs is follow for a command to which the reader has to add something.
func (p *problem) runHintWithArgs(prefix, args string, wants ...string) *problem {
	p.t.Helper()
	p.mustShell(p.suggestedCommand(prefix)+" "+args, wants...)
	return p
}

// recheck returns an error unless the line that complained succeeds without the complaint.
func (p *problem) recheck(context.Context) error {
	p.t.Helper()
	if output, code := p.tryShell(p.command); code != 0 || strings.Contains(output, p.message) {
		return fmt.Errorf("after the hint for %q, %s ends with %d:\n%s", p.message, p.command, code, output)
	}
	return nil
}

// checkResolved wants the problem solved.
func (p *problem) checkResolved() {
	p.t.Helper()
	must.OK(p.t, p.recheck(p.ctx))
}

// waitUntil waits for a condition.
func (r *hintTester) waitUntil(condition func() bool) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, commandTimeout)
	defer cancel()
	must.OK(r.t, wait.Poll(ctx, func(context.Context) error {
		if !condition() {
			return errors.New("the condition does not hold")
		}
		return nil
	}))
}
