// SPDX-License-Identifier: Apache-2.0

//go:build long

package compat_test

import (
	"context"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testnet"
)

// TestOffered looks for all that the release offered to people and scripts, which
// offered/ lists, a promise a line. One that is given up on purpose is taken out there.
func TestOffered(t *testing.T) {
	t.Run("defaults", func(t *testing.T) { wantAll(t, "defaults", defaults(t)) })
	t.Run("words", func(t *testing.T) { wantAll(t, "words", searched(t)) })
	t.Run("packages", func(t *testing.T) { wantAll(t, "packages", packaged(t)) })

	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	w := must.Get(testnet.New())(t)
	t.Cleanup(func() { must.OK(t, w.Close()) })
	server := must.Get(w.AddHost(ctx, testnet.Spire, testnet.SpireIP))(t)
	m, dir := newMachine(ctx, t, w), t.TempDir()
	unpack(ctx, t, server, "bao", dir)
	must.OK(t, w.ReopenBao(ctx, server, dir))
	upgradeMount(ctx, t, w.Bao)
	t.Run("routes", func(t *testing.T) { wantAll(t, "routes", routes(ctx, t, w.Bao)) })

	answers := found{}
	m.insert(ctx, t, "spire-cut", eventLog) // where more is wrong, status says more
	m.answer(ctx, t, answers, "status")
	m.insert(ctx, t, "ticketed", "") // whom the server wants to see again soon
	m.answer(ctx, t, answers, "renew")
	m.insert(ctx, t, "spire", eventLog)
	m.answer(ctx, t, answers, "unseal")
	m.startServices(ctx, t)
	t.Run("commands", func(t *testing.T) { m.commands(ctx, t) })
	t.Run("agent.toml", func(t *testing.T) { m.settings(ctx, t) })
	t.Run("exit codes", func(t *testing.T) { m.exitCodes(ctx, t) })
	t.Run("metrics", func(t *testing.T) { wantAll(t, "metrics", m.metrics(ctx, t)) })
	t.Run("answers", func(t *testing.T) {
		m.answers(ctx, t, w.Bao, answers)
		wantAll(t, "json", answers)
	})
}

// A found is what there is, as offered/ writes it.
type found map[string]bool

func offered(t *testing.T, name string) []string {
	t.Helper()
	lines := strings.Split(strings.TrimSpace(string(must.Get(os.ReadFile("offered/"+name+".txt"))(t))), "\n")
	if len(lines) < 9 {
		t.Fatalf("%s lists %d promises", name, len(lines))
	}
	return lines
}

// wantAll wants every promise of a list among what was found.
func wantAll(t *testing.T, name string, f found) {
	t.Helper()
	for _, promise := range offered(t, name) {
		if !f[promise] {
			t.Errorf("%q is gone; now there is %q", promise, f.about(promise))
		}
	}
}

// about is what is said now of the same thing: the same words but for the last.
func (f found) about(promise string) (same []string) {
	what := promise[:strings.LastIndexByte(promise, ' ')+1]
	for line := range f {
		if what != "" && strings.HasPrefix(line, what) {
			same = append(same, line)
		}
	}
	return same
}

// defaults are those of docs/configuration.md, which other tests hold against the program.
func defaults(t *testing.T) found {
	all, table := found{}, ""
	row := regexp.MustCompile("^\\| `(\\w+)` \\| `([^`]+)` \\|")
	for line := range strings.Lines(string(must.Get(os.ReadFile("../../docs/configuration.md"))(t))) {
		if title, ok := strings.CutPrefix(line, "## "); ok {
			table = strings.ReplaceAll(strings.TrimSpace(title), " ", "")
		}
		if match := row.FindStringSubmatch(line); match != nil {
			all[table+" "+match[1]+" "+strings.ReplaceAll(match[2], " ", "")] = true
		}
	}
	return all
}
