// SPDX-License-Identifier: Apache-2.0

//go:build long

package e2e_test

import (
	"strings"
	"testing"
	"time"
)

// TestSinkIsReadAgain: bao agent takes the next token out of the file when two thirds of
// the life of the one before are over, and renders by it.
func TestSinkIsReadAgain(t *testing.T) {
	t.Parallel()
	ctx, l := shared(t)
	m := newOther(ctx, t, l, "again")
	m.role(ctx, t, map[string]any{"token_ttl": "45s"})
	fill := func() string {
		t.Helper()
		if r := agent(ctx, t, m.Host, "login", "--sink", sinkFile); r.Code != 0 || !strings.Contains(r.Stdout, "token in") {
			t.Fatalf("exit code %d\n%s%s", r.Code, r.Stdout, r.Stderr)
		}
		return m.token(t)
	}
	begin := time.Now()
	first := fill()
	m.startBao(ctx, t)
	m.awaitFile(ctx, t, baoToken, first)
	if second := fill(); second == first {
		t.Fatal("the same token twice")
	}
	m.awaitFile(ctx, t, baoToken, m.token(t))
	t.Logf("read again %s after the first token was made", time.Since(begin).Round(time.Second))
	if again := time.Since(begin); again > 45*time.Second {
		t.Errorf("only after %s: the first token was over", again)
	}
	m.say(ctx, t, "second")
	m.awaitFile(ctx, t, baoPage, "second")
}
