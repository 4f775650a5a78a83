// SPDX-License-Identifier: Apache-2.0

package herd

import (
	"strings"
	"testing"
	"time"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/host/bao"
)

// A stampede counts hosts, not calls, and says of each call why it brought nothing.
func TestStampede(t *testing.T) {
	s := &stampede{reasons: map[string]int{}, took: 2 * time.Second}
	for i := range 100 {
		s.waited = append(s.waited, time.Duration(i+1)*10*time.Millisecond)
	}
	smooth, begun, late := &course{attempts: 1}, &course{attempts: 1, over: 1}, &course{attempts: 3, over: 1}
	begun.note(&bao.Error{Op: "login", Kind: bao.KindUnreachable, Message: "write tcp 127.0.0.1:1->127.0.0.1:2: no answer in time"})
	late.note(&bao.Error{Op: "challenge", Kind: bao.KindFailing, Status: 500})
	late.note(&bao.Error{Op: "login", Kind: bao.KindRefused, Status: 403, Rule: attest.RuleFreshness})
	for _, c := range []*course{smooth, begun, late} {
		s.add(c)
	}
	if s.refused != 1 || s.again != 2 || s.twice != 1 || len(s.reasons) != 3 {
		t.Errorf("%d refused, %d again, %d twice, %v", s.refused, s.again, s.twice, s.reasons)
	}
	if s.percentile(50) != 510*time.Millisecond || s.percentile(99) != time.Second || s.percentile(100) != time.Second || s.perHost() != 0.02 {
		t.Errorf("half %s, 99 %s, all %s, %f s a host", s.percentile(50), s.percentile(99), s.percentile(100), s.perHost())
	}
	for _, part := range []string{"all in after 2.00 s", "1 told an error", "1 × login: refused (HTTP 403) freshness", "1 × login: no answer in time"} {
		if !strings.Contains(s.String(), part) {
			t.Errorf("%q does not say %q", s, part)
		}
	}
}

// The figures are medians over the rounds, but the worst of what was refused.
func TestFigures(t *testing.T) {
	r := rounds{}
	if r.figures(10_000, 1000) != nil {
		t.Error("figures of nothing")
	}
	for _, seconds := range []int{30, 90, 40} {
		part := &stampede{took: 3 * time.Second, waited: make([]time.Duration, 1000)}
		whole := &stampede{took: time.Duration(seconds) * time.Second, waited: make([]time.Duration, 10_000), refused: seconds / 90}
		r.add(part, whole)
	}
	got := r.figures(10_000, 1000)
	if got["herd_10000_seconds"] != 40 || got["herd_10000_refused"] != 1 {
		t.Errorf("figures %v", got)
	}
	if growth := got["herd_cost_growth_1000_to_10000"]; growth < 1.33 || growth > 1.34 {
		t.Errorf("growth %f, want 4/3", growth)
	}
	if small := r.figures(1000, 100); small["herd_1000_seconds"] != 40 || small["herd_10000_seconds"] != 0 {
		t.Errorf("the names do not say the size of the herd: %v", small)
	}
}
