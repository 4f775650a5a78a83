// SPDX-License-Identifier: Apache-2.0

package scenarios

import (
	"context"
	"strings"
	"testing"
)

func TestExcerpt(t *testing.T) {
	const transcript = "spire# omen host auth\nauth  active\nboot  changed (PCR\n      7)\nTPM   of auth"
	for _, tc := range []struct{ keyword, want string }{
		{keyword: "auth", want: "spire# omen host auth\nauth  active"},
		{keyword: "PCR 7", want: "spire# omen host auth\nboot  changed (PCR\n      7)"},
		{keyword: "missing", want: transcript},
	} {
		if got := excerpt(transcript, tc.keyword); got != tc.want {
			t.Errorf("%s: got %q, want %q", tc.keyword, got, tc.want)
		}
	}
}

func TestFailedStepShowsWholeOutput(t *testing.T) {
	env := runSteps(t, FleetSteps()[:2])
	var out strings.Builder
	err := env.RunSteps(t.Context(), &out, []Step{{Name: "fails", Run: func(ctx context.Context, env *Env) (string, error) {
		return env.runAsOperator(ctx, 0, "seq 50; seq 51 100 >&2; false")
	}}})
	if err == nil {
		t.Error("the step succeeded")
	}
	const wantLines = 102 // the step's name, the command and its output
	if strings.Count(out.String(), "\n") != wantLines {
		t.Errorf("the step printed:\n%s", &out)
	}
}
