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

// A reader is a person who does what the hints of omen-agent say. Commands of bao and omen go to
// the operator's shell, all others to the host's.
type reader struct {
	*machine
	ctx      context.Context //nolint:containedctx // that of one test
	t        *testing.T
	operator *testnet.Operator
}

// typing is how long one command may take.
const typing = 2 * time.Minute

// A hintRow brings about one situation, and follows its hint.
type hintRow struct {
	name string
	play func(r *reader)
}

// newOffice makes a world that has only OpenBao and an operator. Hints change what all hosts share.
func newOffice(t *testing.T, start func(context.Context, *testnet.World, *testnet.Host) error) *reader {
	t.Helper()
	ctx, s := ownStory(t)
	s.World = must.Get(testnet.New())(t)
	s.Spire = must.Get(s.World.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	must.OK(t, start(ctx, s.World, s.Spire))
	return &reader{machine: &machine{Host: s.Spire, lab: &lab{Story: s}}, ctx: ctx, t: t, operator: must.Get(s.World.NewOperator(ctx))(t)}
}

// playHints gives each row an enrolled host of its own, with the certificates tenant and web.
func playHints(t *testing.T, rows []hintRow) {
	t.Helper()
	office := newOffice(t, func(ctx context.Context, w *testnet.World, h *testnet.Host) error { return w.StartOpenBao(ctx, h, nil) })
	for i, row := range rows {
		t.Run(row.name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			r := &reader{office.lab.add(ctx, t, fmt.Sprint("host", i), testnet.Tenant), ctx, t, office.operator}
			r.types("mkdir /etc/web")
			r.adds(fmt.Sprintf(webTable, r.names.Server[0]))
			row.play(r)
		})
	}
}

const webTable = `
[[certificate]]
name = "web"
profile = "general"
usage = "server"
common_name = %q
[certificate.files]
folder = "/etc/web/omen"
`

// within plays a part as a test of its own, so that what it has bent is put right at its end.
func (r *reader) within(name string, play func(*reader)) {
	r.t.Helper()
	r.t.Run(name, func(t *testing.T) { play(&reader{r.machine, r.ctx, t, r.operator}) })
}

// adds appends lines to agent.toml, whose last table is at first [certificate.files] of web.
func (r *reader) adds(lines string) {
	r.t.Helper()
	must.OK(r.t, r.WriteFile(testnet.AgentConfig, append(must.Get(r.ReadFile(testnet.AgentConfig))(r.t), lines+"\n"...), 0o644))
}

// edits changes agent.toml by a script of sed.
func (r *reader) edits(script string) {
	r.t.Helper()
	must.Get(r.Must(r.ctx, "sed", "-i", script, testnet.AgentConfig))(r.t)
}

// tries types a line. Lines of the output that were broken for the terminal are joined again.
func (r *reader) tries(line string) (output string, code int) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, typing)
	defer cancel()
	var result testnet.Result
	if strings.HasPrefix(line, "bao ") || strings.HasPrefix(line, "omen ") {
		result = must.Get(r.operator.Types(ctx, line))(r.t)
	} else {
		result = must.Get(r.Run(ctx, "sh", "-c", line))(r.t)
	}
	return regexp.MustCompile(`\n {14,}`).ReplaceAllString(result.Stdout+result.Stderr, " "), result.Code
}

// types types a line that has to succeed and to show these words.
func (r *reader) types(line string, words ...string) string {
	r.t.Helper()
	output, code := r.tries(line)
	if code != 0 {
		r.t.Fatalf("%s: exit code %d\n%s", line, code, output)
	}
	for _, word := range words {
		if !strings.Contains(strings.Join(strings.Fields(output), " "), word) {
			r.t.Fatalf("%s does not show %q:\n%s", line, word, output)
		}
	}
	return output
}

// A complaint is what a command has printed about one problem.
type complaint struct {
	*reader
	line, words string
	text        string // from the words on
}

// sees types a line that has to complain with these words.
func (r *reader) sees(line, words string) *complaint {
	r.t.Helper()
	output, _ := r.tries(line)
	at := strings.Index(output, words)
	if at < 0 {
		r.t.Fatalf("%s does not say %q:\n%s", line, words, output)
	}
	return &complaint{r, line, words, output[at:]}
}

// doctorSees is sees for one check of the doctor.
func (r *reader) doctorSees(name, words string) *complaint {
	r.t.Helper()
	return r.sees("omen-agent doctor --check "+name, words)
}

// fills puts values in the place of placeholders, given in pairs.
func (c *complaint) fills(pairs ...string) *complaint {
	c.text = strings.NewReplacer(pairs...).Replace(c.text)
	return c
}

// commandEnd is where a sentence goes on after a command.
const commandEnd = `[;)\n]|[.,]\s|: a |$| \(| (?:and|before|corrects|for|lets|lists|makes|names|on|or|prints|puts|says|shows|takes|to|what|with)\b`

// command returns the first command of the text that begins with these words.
func (c *complaint) command(begin string) string {
	c.t.Helper()
	found := regexp.MustCompile(`[\s(](` + regexp.QuoteMeta(begin) + `.*?)(?:` + commandEnd + `)`).FindStringSubmatch(c.text)
	if found == nil {
		c.t.Fatalf("%s does not name %s:\n%s", c.line, begin, c.text)
	}
	c.t.Logf("%s: %s", c.words, found[1])
	return found[1]
}

// follow types a command of the text, which has to succeed and to show these words.
func (c *complaint) follow(begin string, words ...string) *complaint {
	c.t.Helper()
	c.types(c.command(begin), words...)
	return c
}

// followWith is follow for a command to which the reader has to add something.
func (c *complaint) followWith(begin, more string, words ...string) *complaint {
	c.t.Helper()
	c.types(c.command(begin)+" "+more, words...)
	return c
}

// remains returns an error unless the line that complained succeeds without the complaint.
func (c *complaint) remains(context.Context) error {
	c.t.Helper()
	if output, code := c.tries(c.line); code != 0 || strings.Contains(output, c.words) {
		return fmt.Errorf("after the hint for %q, %s ends with %d:\n%s", c.words, c.line, code, output)
	}
	return nil
}

// isGone wants the problem solved.
func (c *complaint) isGone() {
	c.t.Helper()
	must.OK(c.t, c.remains(c.ctx))
}

// awaits waits for a condition.
func (r *reader) awaits(holds func() bool) {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(r.ctx, typing)
	defer cancel()
	must.OK(r.t, wait.Poll(ctx, func(context.Context) error {
		if !holds() {
			return errors.New("the condition does not hold")
		}
		return nil
	}))
}
