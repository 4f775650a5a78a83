// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"maps"
	"slices"
	"strings"

	"funlab.casa/omen/internal/host/packagecache"
	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/shared/packagelist"
)

// This file computes a host's own policy, and does no I/O. Every digest comes from the package cache, from
// the operator's additions, or from the policy that the controller has stored earlier.

// addedMarker is the path of the entries that record which other entries a host's policy has only from the
// additions. Those go as soon as the operator takes them out, whereas a package's entries stay until a prune.
const addedMarker = "omen:added"

func addedMarkerOf(e allowlist.Entry) allowlist.Entry {
	return allowlist.Entry{Path: addedMarker, Digest: hexDigest([]byte(e.Digest + " " + e.Path))}
}

// A policyBuilder computes the next version of a host's policy.
type policyBuilder struct {
	list      *packagelist.List
	additions allowlist.Policy

	programs allowlist.List  // of the host's current and earlier packages
	resolved []listedPackage // in the order of the list
	pending  int
	refused  []keylimestate.Refusal

	spareKernels map[string]bool // releases whose modules the resolved packages omit

	newPackages []string // those that have added entries
}

// A listedPackage has the programs of one package, under the paths that they have on the host.
type listedPackage struct {
	packagelist.Package
	programs allowlist.List
}

func newPolicyBuilder(list *packagelist.List, additions, stored allowlist.Policy) *policyBuilder {
	programs := make(allowlist.List, len(stored.Files))
	for e := range stored.Files {
		isFromAdditions := e.Path == addedMarker || stored.Files[addedMarkerOf(e)]
		if !isFromAdditions {
			programs[e] = true
		}
	}
	return &policyBuilder{list: list, additions: additions, programs: programs, spareKernels: map[string]bool{}}
}

// wants returns the packages of the list, except those that the operator has added.
func (b *policyBuilder) wants() []packagecache.Want {
	var wants []packagecache.Want
	for _, pkg := range b.list.Installed {
		wants = append(wants, packagecache.Want{Package: pkg})
	}
	for _, pkg := range b.list.ConfigFiles {
		wants = append(wants, packagecache.Want{Package: pkg, ConfigFiles: true})
	}
	for _, file := range b.list.Incoming {
		wants = append(wants, packagecache.Want{Package: file.Package, SHA256: file.SHA256})
	}
	added := map[string]bool{}
	for e := range b.additions.Files {
		if allowlist.IsMarker(e.Path) {
			added[e.Path] = true
		}
	}
	return slices.DeleteFunc(wants, func(want packagecache.Want) bool {
		marker := allowlist.Marker(want.Name, want.Architecture, want.Version)
		if want.SHA256 == "" {
			return added[marker]
		}
		return b.additions.Files[allowlist.Entry{Path: marker, Digest: want.SHA256}]
	})
}

// setResults records what the cache has for each of the wants.
func (b *policyBuilder) setResults(wants []packagecache.Want, results []packagecache.Result) {
	diversions := allowlist.Diversions{}
	for _, d := range b.list.Diversions {
		if d.IsCompact() {
			diversions.Add(allowlist.Diversion(d))
		}
	}
	for i, result := range results {
		pkg := wants[i].Package
		switch result.State {
		case packagecache.Resolved:
			b.resolved = append(b.resolved, listedPackage{pkg, result.Programs.OnHost(pkg.Name, diversions)})
		case packagecache.Refused:
			b.refused = append(b.refused, keylimestate.Refusal{Package: pkg, Reason: result.Reason})
		default:
			b.pending++
		}
	}
}

// listedPrograms returns the programs of the resolved packages.
func (b *policyBuilder) listedPrograms() allowlist.List {
	listed := make(allowlist.List, len(b.programs))
	for _, pkg := range b.resolved {
		maps.Copy(listed, pkg.programs)
	}
	return listed
}

// exceedsLimit reports whether the resolved packages fit only after a prune, if at all.
func (b *policyBuilder) exceedsLimit() bool {
	return len(b.programs)+b.listedPrograms().CountMissing(b.programs) > packagecache.MaxDigests
}

// obsoletePrograms returns the entries that no listed package has. It returns none while the programs of
// any package are unknown, or while the list omits packages. Files in /etc never count, because dpkg leaves an obsolete conffile in place.
func (b *policyBuilder) obsoletePrograms() allowlist.List {
	if b.pending > 0 || len(b.refused) > 0 || b.list.Partial {
		return nil
	}
	listed := b.listedPrograms()
	obsolete := allowlist.List{}
	for e := range b.programs {
		if !listed[e] && !strings.HasPrefix(e.Path, "/etc/") {
			obsolete[e] = true
		}
	}
	return obsolete
}

// prune removes the obsolete programs, except those that the host has run since it booted. The verifier
// checks the whole log whenever the agent is added.
func (b *policyBuilder) prune(log string) {
	obsolete := b.obsoletePrograms()
	for line := range strings.SplitSeq(log, "\n") {
		if e, ok := allowlist.ParseLogLine(line); ok {
			delete(obsolete, e.Entry)
		}
	}
	maps.DeleteFunc(b.programs, func(e allowlist.Entry, _ bool) bool { return obsolete[e] })
}

// build adds the resolved packages up to the limit, and returns the policy.
func (b *policyBuilder) build(origin allowlist.Origin) allowlist.Policy {
	for _, pkg := range b.resolved {
		missing := pkg.programs.CountMissing(b.programs)
		if missing == 0 {
			continue
		}
		if len(b.programs)+missing > packagecache.MaxDigests {
			b.refused = append(b.refused, keylimestate.Refusal{Package: pkg.Package, Reason: keylimestate.RefusedLimit})
			continue
		}
		maps.Copy(b.programs, pkg.programs)
		b.newPackages = append(b.newPackages, pkg.String())
	}
	policy := allowlist.HostPolicy(b.additions, b.programs, origin)
	for e := range b.additions.Files {
		if !b.programs[e] {
			policy.Files[addedMarkerOf(e)] = true
		}
	}
	return policy
}

// refusals returns the refused packages. Incoming packages come first, because apt is waiting for them.
func (b *policyBuilder) refusals() (incoming, onHost []keylimestate.Refusal) {
	isIncoming := map[packagelist.Package]bool{}
	for _, file := range b.list.Incoming {
		isIncoming[file.Package] = true
	}
	for _, refusal := range b.refused {
		if isIncoming[refusal.Package] {
			incoming = append(incoming, refusal)
		} else {
			onHost = append(onHost, refusal)
		}
	}
	return incoming, onHost
}

// check returns [keylimestate.StageAssigning] if the host would pass the policy with its log and its stray
// programs. Otherwise it returns the obstacle, and the paths that the policy lacks.
func (b *policyBuilder) check(ctx context.Context, policy allowlist.Policy, log string) (keylimestate.Stage, []string, error) {
	if stage := obstacleInLog(log); stage != "" {
		return stage, nil, nil
	}
	comparison, err := allowlist.Compare(ctx, policy, log)
	if err != nil {
		return keylimestate.StageResolving, nil, err
	}
	var paths []string
	for _, missing := range comparison.Missing {
		paths = append(paths, missing.Name)
	}
	paths = append(paths, b.unlistedStrays(policy)...)
	if len(paths) == 0 {
		return keylimestate.StageAssigning, nil, nil
	}
	slices.Sort(paths)
	return keylimestate.StageUnlisted, slices.Compact(paths), nil
}

// unlistedStrays returns the programs on the host's disk that the policy lacks.
func (b *policyBuilder) unlistedStrays(policy allowlist.Policy) (paths []string) {
	// A package's entry does not cover a stray path, because that file differs from the package.
	strays, _ := allowlist.NewMatcher(allowlist.Policy{Files: b.additions.Files, Excludes: policy.Excludes}) // unknown rules allow nothing
	for _, path := range b.list.Strays {
		if logged := allowlist.LoggedPath(path); !strays.Covers(logged) {
			paths = append(paths, logged)
		}
	}
	// The host takes each copy in /etc for allowed, but a copy from a package in the additions is not.
	listed, _ := allowlist.NewMatcher(policy)
	for _, d := range b.list.Diversions {
		from, to := allowlist.LoggedPath(d.From), allowlist.LoggedPath(d.To)
		isCopy := d.By == "" && strings.HasPrefix(to, "/etc/")
		if isCopy && listed.Covers(from) && !listed.Covers(to) {
			paths = append(paths, to)
		}
	}
	return paths
}

// unlistedUserJobs returns the executables of users' crontabs that the policy lacks.
func (b *policyBuilder) unlistedUserJobs(policy allowlist.Policy) []string {
	if len(b.list.UserJobs) == 0 {
		return nil
	}
	listed, _ := allowlist.NewMatcher(policy) // unknown rules allow nothing
	return slices.DeleteFunc(slices.Clone(b.list.UserJobs), func(path string) bool { return listed.Covers(allowlist.LoggedPath(path)) })
}

// obstacleInLog returns "" if an IMA log lists programs, with SHA-256.
func obstacleInLog(log string) keylimestate.Stage {
	for line := range strings.SplitSeq(log, "\n") {
		e, ok := allowlist.ParseLogLine(line)
		isProgram := ok && programEntry.MatchString(line)
		if !isProgram {
			continue
		}
		if e.Algorithm != "sha256" {
			return keylimestate.StageSHA1
		}
		return ""
	}
	return keylimestate.StageReboot
}
