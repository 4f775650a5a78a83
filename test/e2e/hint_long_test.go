// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"cmp"
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// A hintTester runs the commands that omen-agent suggests in its hints, as an operator would. It
// runs bao and omen commands in the operator's shell, and all other commands on the host.
type hintTester struct {
	*testHost
	ctx      context.Context //nolint:containedctx // a hintTester lives for only one test
	t        *testing.T
	operator *testnet.Operator
}

// commandTimeout limits how long a single command may run.
const commandTimeout = 2 * time.Minute

// A hintCase is a named subtest that causes problems and follows the hints for them.
type hintCase struct {
	name string
	run  func(r *hintTester)
}

// newHintTester creates a private test network that has only OpenBao and an operator. Hint tests
// cannot use the shared environment, because hints change OpenBao settings that affect all hosts.
func newHintTester(t *testing.T, start func(context.Context, *testnet.Network, *testnet.Host) error) *hintTester {
	t.Helper()
	ctx, scenario := exclusiveEnv(t)
	scenario.Network = must.Get(testnet.New())(t)
	scenario.Spire = must.Get(scenario.Network.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	must.OK(t, start(ctx, scenario.Network, scenario.Spire))
	return &hintTester{testHost: &testHost{Host: scenario.Spire, env: &testEnv{Env: scenario}}, ctx: ctx, t: t, operator: must.Get(scenario.Network.NewOperator(ctx))(t)}
}

// runHintCases runs each case on a new enrolled host that is configured with two certificates,
// "tenant" and "web".
func runHintCases(t *testing.T, cases []hintCase) {
	t.Helper()
	base := newHintTester(t, func(ctx context.Context, w *testnet.Network, h *testnet.Host) error {
		return w.StartOpenBao(ctx, h, nil)
	})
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

// subtest calls run in a subtest. Any cleanups that run registers have therefore finished when
// subtest returns.
func (h *hintTester) subtest(name string, run func(*hintTester)) {
	h.t.Helper()
	h.t.Run(name, func(t *testing.T) { run(&hintTester{h.testHost, h.ctx, t, h.operator}) })
}

// appendConfig appends lines to agent.toml. Initially, the last table in that file is
// [certificate.files] of the certificate "web".
func (h *hintTester) appendConfig(lines string) {
	h.t.Helper()
	must.OK(h.t, h.WriteFile(testnet.AgentConfig, append(must.Get(h.ReadFile(testnet.AgentConfig))(h.t), lines+"\n"...), 0o644))
}

// editConfig applies a sed script to agent.toml.
func (h *hintTester) editConfig(script string) {
	h.t.Helper()
	must.Get(h.MustRun(h.ctx, "sed", "-i", script, testnet.AgentConfig))(h.t)
}

// tryShell runs a shell command and returns its output and exit code. It rejoins output lines that
// were wrapped for the terminal.
func (h *hintTester) tryShell(command string) (output string, code int) {
	h.t.Helper()
	ctx, cancel := context.WithTimeout(h.ctx, commandTimeout)
	defer cancel()
	var result testnet.Result
	if strings.HasPrefix(command, "bao ") || strings.HasPrefix(command, "omen ") {
		result = must.Get(h.operator.Run(ctx, command))(h.t)
	} else {
		result = must.Get(h.Run(ctx, "sh", "-c", command))(h.t)
	}
	return regexp.MustCompile(`\n {14,}`).ReplaceAllString(result.Stdout+result.Stderr, " "), result.Code
}

// mustShell runs a shell command and returns its output. It fails the test unless the command
// succeeds and its output contains all of wants.
func (h *hintTester) mustShell(command string, wants ...string) string {
	h.t.Helper()
	output, code := h.tryShell(command)
	if code != 0 {
		h.t.Fatalf("%s: exit code %d\n%s", command, code, output)
	}
	for _, want := range wants {
		if !strings.Contains(strings.Join(strings.Fields(output), " "), want) {
			h.t.Fatalf("the output of %s does not contain %q:\n%s", command, want, output)
		}
	}
	return output
}

// A reportedProblem is an error or warning that a command printed, including its hint.
type reportedProblem struct {
	*hintTester
	command, message string
	text             string // command output, starting at message
}

// expectProblem runs a shell command and returns the problem that it reports. It fails the test
// unless the output contains message.
func (h *hintTester) expectProblem(command, message string) *reportedProblem {
	h.t.Helper()
	output, _ := h.tryShell(command)
	index := strings.Index(output, message)
	if index < 0 {
		h.t.Fatalf("the output of %s does not contain %q:\n%s", command, message, output)
	}
	return &reportedProblem{h, command, message, output[index:]}
}

// expectDoctorProblem is like expectProblem, but runs a single check of "omen-agent doctor".
func (h *hintTester) expectDoctorProblem(check, message string) *reportedProblem {
	h.t.Helper()
	return h.expectProblem("omen-agent doctor --check "+check, message)
}

// fillPlaceholders replaces placeholders in the hint. The arguments alternate between a placeholder
// and its value.
func (p *reportedProblem) fillPlaceholders(pairs ...string) *reportedProblem {
	p.text = strings.NewReplacer(pairs...).Replace(p.text)
	return p
}

// commandEndPattern matches the text that follows an unquoted command in a hint.
const commandEndPattern = `[;)\n]|[.,]\s|$| \(| to\b`

// suggestedCommand returns the first command in the problem's text that starts with prefix. The
// command may be in double quotes.
func (p *reportedProblem) suggestedCommand(prefix string) string {
	p.t.Helper()
	start := regexp.QuoteMeta(prefix)
	match := regexp.MustCompile(`"(` + start + `[^"]*)"|[\s(](` + start + `.*?)(?:` + commandEndPattern + `)`).FindStringSubmatch(p.text)
	if match == nil {
		p.t.Fatalf("%s does not suggest %s:\n%s", p.command, prefix, p.text)
	}
	command := cmp.Or(match[1], match[2])
	p.t.Logf("%s: %s", p.message, command)
	return command
}

// runHint runs the suggested command that starts with prefix. The command must succeed, and its
// output must contain all of wants.
func (p *reportedProblem) runHint(prefix string, wants ...string) *reportedProblem {
	p.t.Helper()
	p.mustShell(p.suggestedCommand(prefix), wants...)
	return p
}

// runHintWithArgs is like runHint, but appends args to the suggested command.
func (p *reportedProblem) runHintWithArgs(prefix, args string, wants ...string) *reportedProblem {
	p.t.Helper()
	p.mustShell(p.suggestedCommand(prefix)+" "+args, wants...)
	return p
}

// repair runs the operator's own command, for a problem whose hint only says what is wrong.
func (p *reportedProblem) repair(command string) *reportedProblem {
	p.t.Helper()
	p.mustShell(command)
	return p
}

// recheck reruns the command that reported the problem. It returns an error if the command fails or
// still reports the problem.
func (p *reportedProblem) recheck(context.Context) error {
	p.t.Helper()
	if output, code := p.tryShell(p.command); code != 0 || strings.Contains(output, p.message) {
		return fmt.Errorf("after following the hint for %q, %s exits with code %d:\n%s", p.message, p.command, code, output)
	}
	return nil
}

// checkResolved fails the test if the problem still exists.
func (p *reportedProblem) checkResolved() {
	p.t.Helper()
	must.OK(p.t, p.recheck(p.ctx))
}
