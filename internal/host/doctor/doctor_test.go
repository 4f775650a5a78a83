// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"io/fs"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	gocmp "github.com/google/go-cmp/cmp"

	"funlab.casa/omen/internal/testutil/must"
)

// allCheckTests returns one test per check, keyed by check name. Each test creates the problem that
// its check should detect.
func allCheckTests() map[string]func(*testing.T) {
	all := map[string]func(*testing.T){}
	for _, tests := range []map[string]func(*testing.T){
		configurationCheckTests, tpmCheckTests, keyCheckTests, serverCheckTests, loginCheckTests, pkiCheckTests, certificateCheckTests, keylimeCheckTests, systemCheckTests,
		agentUnitCheckTests, sideServiceCheckTests, conflictCheckTests, keylimeAgentCheckTests, imaCheckTests, strayCheckTests, serviceCheckTests,
	} {
		maps.Copy(all, tests)
	}
	return all
}

// TestEachCheckDetectsItsProblem runs the test of every check, and fails if a check has no test.
func TestEachCheckDetectsItsProblem(t *testing.T) {
	tests := allCheckTests()
	for _, check := range Checks() {
		if tests[check.Name] == nil {
			t.Errorf("check %s has no test", check.Name)
			continue
		}
		t.Run(check.Name, tests[check.Name])
		delete(tests, check.Name)
	}
	for name := range tests {
		t.Errorf("%s is not a check", name)
	}
}

// TestCheckListIsWellFormed checks that names are unique and that dependencies precede their
// dependents.
func TestCheckListIsWellFormed(t *testing.T) {
	var earlierChecks []string
	for _, c := range Checks() {
		if c.Description == "" || c.Hint == "" || c.Area == "" || slices.Contains(earlierChecks, c.Name) {
			t.Errorf("%+v", c)
		}
		for _, dependency := range c.dependsOn {
			if !slices.Contains(earlierChecks, dependency) {
				t.Errorf("%s needs %s, which does not come before", c.Name, dependency)
			}
		}
		earlierChecks = append(earlierChecks, c.Name)
	}
	if len(earlierChecks) < 30 {
		t.Errorf("%d checks", len(earlierChecks))
	}
	if _, err := (Doctor{Only: []string{"nothing"}}).Examine(t.Context()); err == nil {
		t.Error("an unknown check was accepted")
	}
}

// Even without a valid configuration or a TPM, every check must return a result and none may crash.
// Only the self-test must not run.
func TestAllChecksRunWithInvalidConfig(t *testing.T) {
	h := newHostWithoutTPM(t)
	for name, text := range map[string]string{"absent": "", "no TOML": "[[[", "empty": "\n", "half": "[openbao]\naddresses = [\"https://127.0.0.1:1\"]\n[[certificate]]\nname = \"x\"\n",
		"only a sink": "[[sink]]\nrole = \"app\"\nfile = \"/run/omen-agent/app.token\"\n"} {
		path := h.path("other.toml")
		if text != "" {
			h.writeFile("other.toml", text, 0o644)
		}
		results, err := Doctor{ConfigPath: path, Root: h.root}.Examine(t.Context())
		must.OK(t, err)
		for _, c := range Checks() {
			if ran := slices.ContainsFunc(results, func(r Result) bool { return r.Check == c.Name }); ran == (c.Name == operationsCheck) {
				t.Errorf("%s: %s has a result: %t", name, c.Name, ran)
			}
		}
		if results[1].Check != "configuration" || results[1].Status != Problem || strings.Contains(strings.Join(resultMessages(results), " "), "crashed") {
			t.Errorf("%s: %+v", name, results)
		}
	}
}

func resultMessages(results []Result) []string {
	var all []string
	for _, r := range results {
		all = append(all, r.Message)
	}
	return all
}

// Running all checks on an enrolled host must leave the disk and the TPM unchanged, and must not
// print a secret.
func TestExamineHasNoSideEffects(t *testing.T) {
	h := newEnrolledHost(t)
	delete(h.certs, "web")
	h.install("tenant")
	h.writeFile("etc/default/bao", "BAO_TOKEN=s.SECRET\n", 0o600)
	d := h.newDoctor()
	before := h.snapshotFiles()
	results, err := d.Examine(t.Context())
	must.OK(t, err)
	if diff := gocmp.Diff(before, h.snapshotFiles()); diff != "" {
		t.Error(diff)
	}
	h.checkNoPersistentAK()
	for _, r := range results {
		if r.Status == Problem && r.Check != "static-token" {
			t.Errorf("%+v", r)
		}
		if strings.Contains(r.Message+r.Hint+r.Subject, "SECRET") {
			t.Errorf("a secret was printed: %+v", r)
		}
	}
}

// snapshotFiles returns the mode and modification time of every path under the test root.
func (h *testHost) snapshotFiles() map[string]string {
	h.t.Helper()
	found := map[string]string{}
	must.OK(h.t, filepath.WalkDir(h.root, func(path string, entry fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := entry.Info()
		if err == nil {
			found[path] = info.Mode().String() + " " + info.ModTime().String()
		}
		return err
	}))
	return found
}

func TestPanicOrHangBecomesProblemResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		broken := Check{Name: "broken", run: func(context.Context, *checkEnv) []Result { panic("a nil map") }}
		if got := broken.execute(t.Context(), nil, nil); got[0].Status != Problem || !strings.Contains(got[0].Message, "a nil map") {
			t.Errorf("%+v", got)
		}
		release := make(chan struct{})
		hangingCheck := Check{Name: "stuck", Hint: "wait", run: func(context.Context, *checkEnv) []Result { <-release; return nil }}
		if got := hangingCheck.execute(t.Context(), nil, nil); got[0].Status != Problem || !strings.Contains(got[0].Message, "did not finish within 6m") || got[0].Hint != "wait" {
			t.Errorf("%+v", got)
		}
		close(release)
	})
}
