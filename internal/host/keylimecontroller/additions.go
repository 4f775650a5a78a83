// SPDX-License-Identifier: Apache-2.0

package keylimecontroller

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/keylime/keylimeapi"
	"funlab.casa/omen/internal/shared/keylimestate"
)

// pollsPerAdditionsRead keeps a quiet fleet's requests within a tenth of those without attest_programs. The
// verifier announces no change of a policy. "omen runtime-policy" reloads omen-agent, which forgets the digests.
const pollsPerAdditionsRead = 5

// unreadableAdditions takes the place of the digest of additions that block their hosts.
const unreadableAdditions = "unreadable"

// additionsTracker notices changes of the operator's additions. It is keyed by their policies' names.
type additionsTracker map[string]additionsVersion

type additionsVersion struct {
	digest          string                        // empty until the verifier has responded
	publicExclusion *keylimestate.PublicExclusion // nil unless the additions were readable
	readAt          time.Time
}

// refreshAdditions reads the additions that are new to the controller. Of the others, it occasionally reads
// those that it has not read for the longest time.
func (p *poll) refreshAdditions(ctx context.Context) {
	versions := additionsTracker{}
	for _, h := range p.hosts {
		if h.WantsPrograms() {
			versions[h.Settings.Additions()] = p.programs.additions[h.Settings.Additions()]
		}
	}
	p.programs.additions = versions
	names := slices.SortedFunc(maps.Keys(versions), func(a, b string) int { return versions[a].readAt.Compare(versions[b].readAt) })
	isDue := len(names) > 0 && time.Since(versions[names[len(names)-1]].readAt) >= pollsPerAdditionsRead*p.interval
	for i, name := range names[:min(len(names), maxKeysPerRound)] {
		isUnread := versions[name].digest == ""
		isOldest := i == 0
		if isUnread || (isOldest && isDue) {
			versions[name] = p.readAdditionsVersion(ctx, name)
		}
	}
}

func (p *poll) readAdditionsVersion(ctx context.Context, name string) additionsVersion {
	additions, err := readAdditions(ctx, p.keylime.verifier, name)
	switch {
	case err == nil:
		exclusion := new(keylimestate.PublicExclusion)
		exclusion.Pattern, exclusion.Prefix = additions.PublicExclusion()
		return additionsVersion{digest: additions.Digest(), publicExclusion: exclusion, readAt: time.Now()}
	case errors.As(err, new(obstacleError)):
		return additionsVersion{digest: unreadableAdditions, readAt: time.Now()}
	}
	p.log.Debug("cannot read the additions", "policy", name, "error", err)
	return p.programs.additions[name]
}

// readAdditions returns an [obstacleError] if the verifier has responded, but the policy is of no use.
func readAdditions(ctx context.Context, verifier *keylimeapi.Session, name string) (allowlist.Policy, error) {
	text, err := verifier.Policy(ctx, name)
	switch {
	case keylimeapi.NotFound(err) && name == keylimestate.LocalPolicy:
		return allowlist.Policy{}, nil
	case keylimeapi.NotFound(err):
		return allowlist.Policy{}, obstacleErrorf("the verifier has no runtime policy %q", name)
	case err != nil:
		return allowlist.Policy{}, err
	}
	additions, err := allowlist.ParsePolicy(text)
	if err != nil {
		return allowlist.Policy{}, obstacleErrorf("cannot read the runtime policy %q: %w", name, err)
	}
	return additions, nil
}

// publishAdditions only logs an error, because the index saves time and nothing else.
func (p *poll) publishAdditions() {
	if len(p.programs.hosts) == 0 || p.isHurried {
		return
	}
	index := keylimestate.AdditionsIndex{ValidUntil: time.Now().Add(2*p.interval + pollTimeout), ByHostPolicy: map[string]string{}}
	for _, h := range p.hosts {
		if h.progress != nil {
			index.ByHostPolicy[h.progress.policy] = h.Settings.Additions()
		}
	}
	if err := p.tenant.PublishAdditions(index); err != nil {
		p.log.Debug("cannot publish which hosts use which additions", "error", err)
	}
}
