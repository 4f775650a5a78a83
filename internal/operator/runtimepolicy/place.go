// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"maps"
	"path"
	"slices"
	"strings"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
)

// A place is the directory on the hosts that a plain directory or a tar archive stands for. "" stands for /, and
// means that the operator has named no place.
type place string

func parsePlace(at string) (place, error) {
	if at == "" {
		return "", nil
	}
	if !path.IsAbs(at) {
		return "", errhint.Errorf("name the directory as the hosts have it, such as /srv/app", "the place %q is not an absolute path", at)
	}
	return place(path.Clean(at)), nil
}

// paths returns the paths on the hosts for a name in the source. git's sample hooks never run, and get none.
func (p place) paths(name string) []string {
	name = path.Clean("/" + name)
	if strings.HasSuffix(path.Dir(name), "/.git/hooks") && path.Ext(name) == ".sample" {
		return nil
	}
	return allowlist.AnyUsr.Paths(path.Join(string(p), name))
}

// finish returns a source with the programs that are below the place. Only the further names of a kernel are not.
func (p place) finish(kind sourceKind, programs allowlist.List) (source, error) {
	if p != "" {
		maps.DeleteFunc(programs, func(e allowlist.Entry, _ bool) bool { return !p.contains(e.Path) })
	}
	if len(programs) == 0 {
		return source{}, errhint.Errorf(`a program is a file with an execute bit, or one that starts with "#!" or is in ELF format. `+
			`For a container's image, pass the output of "podman export" or "docker export"`, "it has no programs")
	}
	return source{kind: kind, programs: programs}, nil
}

func (p place) contains(logged string) bool {
	prefixes := []string{strings.ReplaceAll(string(p), " ", "_"), allowlist.LoggedPath(string(p))}
	return slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(logged, strings.TrimSuffix(prefix, "/")+"/") })
}
