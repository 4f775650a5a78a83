// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/testutil/must"
)

const (
	oldPolicy   = `{"digests": {"/old": ["00"]}}`
	newPolicy   = `{"digests": {"/new": ["11"]}}`
	placeholder = `{"meta": {"generator": 1}, "digests": {}, "excludes": []}`
)

// A faultyVerifier lacks unknown policies, and fails each request for some names.
type faultyVerifier struct {
	fakeVerifier
	failures map[string]error
}

func (v faultyVerifier) Policy(ctx context.Context, name string) ([]byte, error) {
	if err := v.failures[name]; err != nil {
		return nil, err
	}
	if _, exists := v.fakeVerifier[name]; !exists {
		return nil, keylimetenant.ErrNoPolicy
	}
	return v.fakeVerifier.Policy(ctx, name)
}

func writeExport(t *testing.T, files map[string]string) (dir string) {
	t.Helper()
	t.Setenv("XDG_CACHE_HOME", t.TempDir())
	dir = t.TempDir()
	for name, text := range files {
		writeFile(t, filepath.Join(dir, name), text, 0o600)
	}
	return dir
}

func TestExportSavesEveryPolicyInsideItsDirectory(t *testing.T) {
	const handWritten = `{"meta": {"generator": 1}, "excludes": ["/opt/"]}`
	verifier := faultyVerifier{fakeVerifier: fakeVerifier{"base": oldPolicy, "db:v2": handWritten, "agent": placeholder, "../outside": newPolicy}}
	parent := t.TempDir()
	dir := filepath.Join(parent, "policies")
	result := must.Get(exportPolicies(t.Context(), verifier, []string{"db:v2", "agent", "deleted", "../outside", "base"}, dir))(t)
	if !slices.Equal(result.Policies, []string{"base", "db:v2"}) || !slices.Equal(result.Omitted, []string{"../outside"}) {
		t.Errorf("got %+v", result)
	}
	if entries := must.Get(os.ReadDir(parent))(t); len(entries) != 1 {
		t.Errorf("the parent has %v", entries)
	}
	if _, err := exportPolicies(t.Context(), verifier, nil, dir); !errors.Is(err, fs.ErrExist) {
		t.Errorf("a second export: %v", err)
	}
	if text := must.Get(os.ReadFile(dir + "/base.json"))(t); string(text) != oldPolicy {
		t.Errorf("the file has %s", text)
	}
}

func TestFailedExportLeavesNothing(t *testing.T) {
	parent := t.TempDir()
	verifier := faultyVerifier{fakeVerifier{"a": oldPolicy}, map[string]error{"b": context.DeadlineExceeded}}
	_, err := exportPolicies(t.Context(), verifier, []string{"a", "b"}, parent+"/policies")
	if entries := must.Get(os.ReadDir(parent))(t); !errors.Is(err, context.DeadlineExceeded) || len(entries) > 0 {
		t.Errorf("got %v, and the entries %v", err, entries)
	}
}

func TestImportChecksEveryFileFirst(t *testing.T) {
	for want, files := range map[string]map[string]string{
		"cut.json is not a complete":   {"base.json": oldPolicy, "cut.json": newPolicy[:20]},
		"empty.json is not a complete": {"base.json": oldPolicy, "empty.json": ""},
		"is not a policy name":         {"base.json": oldPolicy, "base?x.json": oldPolicy},
		"has no file":                  {"notes.txt": "", "agent.json": placeholder},
	} {
		if _, err := Import(t.Context(), writeExport(t, files), nil); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestImportReplacesOnlyAfterConfirmation(t *testing.T) {
	dir := writeExport(t, map[string]string{"differs.json": oldPolicy, "missing.json": oldPolicy, "same.json": "\ufeff" + oldPolicy + "\r\n", "agent.json": placeholder})
	for name, tc := range map[string]struct {
		isConfirmed  bool
		wantOutcomes []Outcome
		wantStored   string
	}{
		"confirmed": {true, []Outcome{Replaced, Created, Unchanged}, oldPolicy},
		"declined":  {false, []Outcome{Kept, Created, Unchanged}, newPolicy},
	} {
		verifier := faultyVerifier{fakeVerifier: fakeVerifier{"differs": newPolicy, "same": oldPolicy, "other": newPolicy}}
		var warned string
		confirm := func(_ string, warnings []string) bool {
			warned += strings.Join(warnings, "\n")
			return tc.isConfirmed
		}
		results, err := importer{verifier, dir, confirm}.importAll(t.Context(), must.Get(listExport(dir))(t))
		var outcomes []Outcome
		for _, r := range results {
			outcomes = append(outcomes, r.Outcome)
		}
		if err != nil || !slices.Equal(outcomes, tc.wantOutcomes) || verifier.fakeVerifier["differs"] != tc.wantStored {
			t.Errorf("%s: got %v, %v, and the verifier has %v", name, results, err, verifier.fakeVerifier)
		}
		if strings.Count(warned, "allows less: it lacks 1 digest") != 2 {
			t.Errorf("%s: the warnings are %q", name, warned)
		}
	}
}

func TestImportStoresNothingOverUnreadablePolicy(t *testing.T) {
	dir := writeExport(t, map[string]string{"a.json": oldPolicy, "b.json": oldPolicy})
	verifier := faultyVerifier{fakeVerifier{"a": newPolicy}, map[string]error{"a": &keylimeapi.StatusError{Status: http.StatusInternalServerError}}}
	results := must.Get(importer{tenant: verifier, dir: dir}.importAll(t.Context(), []string{"a", "b"}))(t)
	if results[0].Outcome != Refused || !maps.Equal(verifier.fakeVerifier, fakeVerifier{"a": newPolicy, "b": oldPolicy}) {
		t.Errorf("got %v, and the verifier has %v", results, verifier.fakeVerifier)
	}
}
