// SPDX-License-Identifier: Apache-2.0

package clidoc

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/alecthomas/kong"

	"funlab.casa/omen/internal/testutil/testenv"
)

// specialCharsCLI is a command line whose help strings contain characters that are special in roff or in a
// shell.
type specialCharsCLI struct {
	Mode  string `help:"It's [odd]: $(x) \"y\" 100% back\\slash." enum:"a,b" default:"a" short:"m"`
	Quiet bool   `help:".dot first; 'quoted'."`
	Inner struct {
		Deep struct {
			Files []string `help:"Files." placeholder:"FILE"`
			Left  string   `hidden:"" help:"Hidden."`
			Names []string `arg:"" optional:"" help:"Names: any."`
		} `cmd:"" help:"It's deeper: [so]."`
	} `cmd:"" help:"Has $(one) below."`
	Secret struct{} `cmd:"" hidden:"" help:"Hidden."`
}

func newTestModel(t *testing.T) *kong.Application {
	t.Helper()
	parser, err := kong.New(new(specialCharsCLI), kong.Name("odd-tool"))
	if err != nil {
		t.Fatal(err)
	}
	return parser.Model
}

// TestOutputEscapesSpecialCharacters runs a syntax checker on each output format. It also checks
// that hidden commands and flags are omitted.
func TestOutputEscapesSpecialCharacters(t *testing.T) {
	testenv.Require(t, testenv.Program("mandoc"), testenv.Program("zsh"), testenv.Program("fish"))
	info := ManPageInfo{
		Date: time.Date(2026, 11, 24, 0, 0, 0, 0, time.UTC), Version: "v1", Summary: "it's \\ odd",
		Description: ".first paragraph\n\nsecond", ExitCodes: []Entry{{"0", "Done."}}, SeeAlso: []string{"man(1)"},
	}
	for name, tc := range map[string]struct {
		text   string
		linter []string
	}{
		"page": {ManPage(newTestModel(t), info), []string{"mandoc", "-T", "lint", "-W", "style"}},
		"bash": {Bash(newTestModel(t)), []string{"shellcheck", "--shell=bash"}},
		"zsh":  {Zsh(newTestModel(t)), []string{"zsh", "-n"}},
		"fish": {Fish(newTestModel(t)), []string{"fish", "--no-execute"}},
	} {
		file := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(file, []byte(tc.text), 0o600); err != nil {
			t.Fatal(err)
		}
		out, err := exec.Command(tc.linter[0], append(tc.linter[1:], file)...).CombinedOutput()
		if err != nil || len(out) > 0 {
			t.Errorf("%s: %v\n%s\n%s", name, err, out, tc.text)
		}
		if strings.Contains(tc.text, "ecret") || strings.Contains(tc.text, "--left") || !strings.Contains(tc.text, "deep") {
			t.Errorf("%s includes a hidden item or omits a visible one:\n%s", name, tc.text)
		}
	}
}
