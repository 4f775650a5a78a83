// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/bom"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
	"funlab.casa/omen/internal/util/termsafe"
)

// Outcome says what an import has done with one policy. Its values appear in JSON output.
type Outcome string

// The outcomes of an import.
const (
	Created   Outcome = "created"
	Unchanged Outcome = "unchanged" // the verifier has the same policy
	Replaced  Outcome = "replaced"
	Kept      Outcome = "kept"    // the verifier's policy differs, and its replacement was not confirmed
	Refused   Outcome = "refused" // by the verifier
	Skipped   Outcome = "skipped" // the policy is a host's own, which only the Keylime controller writes
)

// Imported is the result for one file of an export.
type Imported struct {
	Policy  string  `json:"policy"`
	Outcome Outcome `json:"outcome"`
	Reason  string  `json:"reason,omitempty"` // set if the verifier has refused the policy
}

// ConfirmFunc reports whether the verifier's policy may be replaced. The warnings describe the difference.
type ConfirmFunc func(name string, warnings []string) bool

// Import stores the policies of an export in the verifier, after it has checked all files. It calls confirm
// before it replaces a policy. If it fails, it also returns the results so far.
func Import(ctx context.Context, dir string, confirm ConfirmFunc) ([]Imported, error) {
	names, err := listExport(dir)
	if err != nil {
		return nil, err
	}
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return nil, err
	}
	defer tenant.Close()
	return importer{tenant: tenant, dir: dir, confirm: confirm}.importAll(ctx, names)
}

// listExport checks each file of an export, and returns the names of the policies, without any placeholders.
func listExport(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, entry := range entries {
		name, isPolicy := strings.CutSuffix(entry.Name(), exportSuffix)
		if !isPolicy {
			continue
		}
		text, _, err := readExported(dir, name)
		if err != nil {
			return nil, errhint.Errorf("to import the other policies, move that file out of the directory", "%w", err)
		}
		if !isPlaceholder(text) {
			names = append(names, name)
		}
	}
	if len(names) == 0 {
		return nil, errhint.Errorf(`name a directory that "omen runtime-policy export" has created`, "%s has no file NAME%s with a runtime policy", dir, exportSuffix)
	}
	return names, nil
}

func readExported(dir, name string) ([]byte, allowlist.Policy, error) {
	path := filepath.Join(dir, name+exportSuffix)
	if !isPortableName(name) {
		return nil, allowlist.Policy{}, fmt.Errorf("read %s: %q is not a policy name", path, name)
	}
	text, err := safefs.ReadFile(path, maxInputSize)
	if err != nil {
		return nil, allowlist.Policy{}, fmt.Errorf("read %s: %w", path, err)
	}
	text = bom.Decode(text)
	saved, err := allowlist.ParseEnforced(text)
	if err != nil {
		return nil, allowlist.Policy{}, fmt.Errorf("%s is not a complete runtime policy: %w", path, err)
	}
	return text, saved, nil
}

// An importer reads each file again when it needs it, so that it holds only one policy in memory.
type importer struct {
	tenant  policyStore
	dir     string
	confirm ConfirmFunc
}

// importAll continues after a policy that the verifier refuses, because hosts may be waiting for the others.
func (i importer) importAll(ctx context.Context, names []string) (results []Imported, err error) {
	for _, name := range names {
		outcome, err := i.importOne(ctx, name)
		switch {
		case errors.As(err, new(*keylimeapi.StatusError)):
			results = append(results, Imported{Policy: name, Outcome: Refused, Reason: err.Error()})
		case err != nil:
			return results, fmt.Errorf("import the runtime policy %q: %w", name, err)
		default:
			results = append(results, Imported{Policy: name, Outcome: outcome})
		}
	}
	return results, nil
}

func (i importer) importOne(ctx context.Context, name string) (Outcome, error) {
	if keylimestate.IsHostPolicy(name) {
		return Skipped, nil
	}
	text, saved, err := readExported(i.dir, name)
	if err != nil {
		return "", err
	}
	lock, err := lockPolicy(name)
	if err != nil {
		return "", err
	}
	defer lock.Close()
	existing, err := i.tenant.Policy(ctx, name)
	exists := !errors.Is(err, keylimetenant.ErrNoPolicy)
	switch {
	case !exists:
		return Created, i.tenant.StorePolicy(ctx, name, text, exists)
	case err != nil:
		return "", err
	case isSameJSON(existing, text):
		return Unchanged, nil
	}
	warnings := describeReplacement(name, existing, saved)
	if !i.confirm(name, warnings) {
		return Kept, nil
	}
	return Replaced, i.tenant.StorePolicy(ctx, name, text, exists)
}

// isSameJSON ignores the layout, which an editor or git may have changed.
func isSameJSON(a, b []byte) bool {
	if bytes.Equal(a, b) {
		return true
	}
	var valueA, valueB any
	return json.Unmarshal(a, &valueA) == nil && json.Unmarshal(b, &valueB) == nil && reflect.DeepEqual(valueA, valueB)
}

// describeReplacement returns the warnings for replacing the verifier's policy with a saved one.
func describeReplacement(name string, existing []byte, saved allowlist.Policy) []string {
	warnings := []string{fmt.Sprintf("the verifier has a different runtime policy %q", name)}
	current, err := allowlist.ParseEnforced(existing)
	if err != nil {
		return append(warnings, "omen cannot compare that policy with the file: "+err.Error())
	}
	if lost := saved.CheckIncludes(current); lost != nil {
		warnings = append(warnings, fmt.Sprintf("the file allows less: %v. Hosts that run those programs can fail attestation. After a replacement, check each host with: %s",
			lost, termsafe.Command("omen", "runtime-policy", "check", name, "HOST")))
	}
	if gained := current.CheckIncludes(saved); gained != nil {
		warnings = append(warnings, fmt.Sprintf("the verifier's policy allows less: %v. A replacement allows those programs again", gained))
	}
	return warnings
}
