// SPDX-License-Identifier: Apache-2.0

//go:build long

package doctor

import (
	"context"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// The command in the hint prints what a report of the crash needs.
func TestHintForCrash(t *testing.T) {
	// The panic is the situation: no real check is known to crash.
	broken := Check{Name: "broken", run: func(context.Context, *exam) []Result { panic("a nil map") }}
	hint := broken.make(t.Context(), nil, nil)[0].Remedy
	words := strings.Fields(regexp.MustCompile(`omen-agent version.*`).FindString(hint))
	if len(words) == 0 {
		t.Fatalf("the hint is %q", hint)
	}
	folder := t.TempDir()
	build := exec.CommandContext(t.Context(), "go", "build", "-ldflags=-X main.version=v1.2.3", "-o", folder, "funlab.casa/omen/cmd/omen-agent")
	if said, err := build.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, said)
	}
	said, err := exec.CommandContext(t.Context(), filepath.Join(folder, words[0]), words[1:]...).CombinedOutput()
	if err != nil || string(said) != "omen-agent v1.2.3\n" {
		t.Errorf("%q: %v: %s", words, err, said)
	}
}
