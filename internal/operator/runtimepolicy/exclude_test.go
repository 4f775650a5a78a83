// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"encoding/json"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
	"funlab.casa/omen/internal/testutil/testenv"
)

func TestExclusionNeedsSyntaxOfBothLanguages(t *testing.T) {
	for _, end := range []string{`\pL`, `\Qa\E`, `[[:alpha:]]`, `(?i)a`, `(?U:a*)`, `(?<n>a)`, `(?P<n>a)`, `\x{41}`, `a$*`, `\12`, `[\w-.]`, `a{,2}`, `a\z`} {
		if err := checkExclude("/opt/" + end); err == nil || !strings.Contains(err.Error(), "the verifier rejects") {
			t.Errorf("%s: got %v", end, err)
		}
	}
	for _, end := range []string{``, `.*`, `[^/]+?\.sh$`, `[\w.-]{1,8}/`, `[\w-]\d-x`, `(a|b)*(?i:c)\b`, `été\x2d\{`, `[]a]`} {
		must.OK(t, checkExclude("/opt/"+end))
	}
}

// compileScript prints each pattern that Python rejects in the form that Keylime compiles.
const compileScript = `import json, re, sys
for pattern in json.load(sys.stdin):
    try: re.compile("(a)|(" + pattern + ")")
    except re.error: print(pattern)`

func TestPythonCompilesEveryPortablePattern(t *testing.T) {
	testenv.Require(t, testenv.Program("python3"))
	parts := strings.Fields(`a - ^ $ * ? {2} { | ( ) (?: (?i) (?i: [ ] [^ \w \b \- \x41 \1 \z`)
	patterns := []string{""}
	var portable []string
	for range 3 {
		var longer []string
		for _, pattern := range patterns {
			for _, part := range parts {
				longer = append(longer, pattern+part)
			}
		}
		patterns = longer
	}
	for _, pattern := range patterns {
		for _, pattern := range []string{pattern, "[" + pattern + "]"} {
			if isPortablePattern(pattern) && compiles(pattern) {
				portable = append(portable, pattern)
			}
		}
	}
	command := exec.CommandContext(t.Context(), "python3", "-W", "ignore", "-c", compileScript)
	command.Stdin = strings.NewReader(string(must.Get(json.Marshal(portable))(t)))
	if rejected := must.Get(command.Output())(t); len(rejected) > 0 || len(portable) == 0 {
		t.Errorf("of %d patterns, Python rejects:\n%.500s", len(portable), rejected)
	}
}

func compiles(pattern string) bool {
	_, err := regexp.Compile(pattern)
	return err == nil
}
