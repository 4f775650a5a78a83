// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/operator/keylimetenant"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// An export is a directory with one file for each policy. The file has the policy's name with this suffix, and
// the verifier's text unchanged, so that Keylime's own tools read it too.
const exportSuffix = ".json"

// portableNamePattern matches the names that fit both a URL's path and a file name. Keylime's tools allow more
// names than "omen runtime-policy create" does.
var portableNamePattern = regexp.MustCompile(`^[\w.~%!$&'()*+,;=:@-]{1,200}$`)

func isPortableName(name string) bool {
	return portableNamePattern.MatchString(name) && strings.Trim(name, ".") != ""
}

// Exported describes an export.
type Exported struct {
	Directory string   `json:"directory"`
	Policies  []string `json:"policies"`
	Omitted   []string `json:"omitted,omitempty"` // policies whose names are not portable
}

// Export saves the verifier's policies in the new directory dir, which appears only once it is complete.
func Export(ctx context.Context, dir string) (Exported, error) {
	tenant, err := keylimetenant.Open(ctx)
	if err != nil {
		return Exported{}, err
	}
	defer tenant.Close()
	names, err := tenant.Policies(ctx)
	if err != nil {
		return Exported{}, err
	}
	return exportPolicies(ctx, tenant, names, filepath.Clean(dir))
}

func exportPolicies(ctx context.Context, tenant policyStore, names []string, dir string) (Exported, error) {
	if _, err := os.Lstat(dir); err == nil {
		return Exported{}, errhint.Errorf("name a new directory, because an export never replaces an earlier one", "%s: %w", dir, fs.ErrExist)
	}
	staging, err := os.MkdirTemp(filepath.Dir(dir), "."+filepath.Base(dir)+".incomplete-")
	if err != nil {
		return Exported{}, fmt.Errorf("create %s: %w", dir, err)
	}
	defer func() { _ = os.RemoveAll(staging) }()
	result := Exported{Directory: dir, Policies: []string{}}
	for _, name := range slices.Sorted(slices.Values(names)) {
		if keylimestate.IsHostPolicy(name) {
			continue
		}
		if !isPortableName(name) {
			result.Omitted = append(result.Omitted, name)
			continue
		}
		isSaved, err := exportPolicy(ctx, tenant, name, staging)
		if err != nil {
			return Exported{}, fmt.Errorf("export the runtime policy %q: %w", name, err)
		}
		if isSaved {
			result.Policies = append(result.Policies, name)
		}
	}
	if err := syncDir(staging); err != nil {
		return Exported{}, err
	}
	if err := os.Rename(staging, dir); err != nil {
		return Exported{}, err
	}
	return result, syncDir(filepath.Dir(dir))
}

func exportPolicy(ctx context.Context, tenant policyStore, name, dir string) (isSaved bool, err error) {
	text, err := tenant.Policy(ctx, name)
	switch {
	case errors.Is(err, keylimetenant.ErrNoPolicy): // deleted since the verifier listed it
		return false, nil
	case err != nil:
		return false, err
	case isPlaceholder(text):
		return false, nil
	}
	return true, safefs.WriteFileSynced(filepath.Join(dir, name+exportSuffix), text, 0o600)
}

func syncDir(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	defer dir.Close()
	return dir.Sync()
}

// isPlaceholder reports whether text is the empty policy that the verifier stores under the UUID of each agent
// without a policy. An import must not bring it back: if that agent were then added with a policy file, the
// verifier would silently use the placeholder instead.
func isPlaceholder(text []byte) bool {
	const maxSize = 4096 // saves parsing a large policy
	if len(text) > maxSize {
		return false
	}
	policy, err := allowlist.ParsePolicy(text)
	return err == nil && policy.IsPlaceholder()
}
