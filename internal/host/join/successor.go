// SPDX-License-Identifier: Apache-2.0

package join

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/observed"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/lists"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

// A successor is a certificate that takes over the port, or gains a name, of a certificate that the join
// command no longer lists. Merely sharing a name is not enough, because unrelated services often have the
// host's own name. The predecessor stays in agent.toml and on disk until the successor works.

// errSuccessorPending means that a successor has not failed, but has not been seen to work either.
var errSuccessorPending = errors.New("its successor is not in use yet")

// successorSettleTime limits the watch on a new service without a successful probe. systemd considers most
// services started before they have read any file.
const successorSettleTime = 3 * time.Second

// A takeover pairs an unlisted certificate with the current state of a successor.
type takeover struct {
	predecessor, successor agent.Certificate
	unverified             *install.UnverifiedCertificate // nil unless the successor is unverified
}

// checkSuccessors returns an error if a successor has failed. Otherwise it returns why certificates must stay
// for now, keyed by their names. before holds the host's certificates before the update.
func (j *Join) checkSuccessors(ctx context.Context, a *agent.Agent, before []agent.Certificate) (held map[string]error, err error) {
	stored, err := readSuccessions()
	if err != nil {
		return nil, err
	}
	if len(stored.Pending) == 0 && !slices.ContainsFunc(before, j.isUnlisted) {
		return nil, ctx.Err()
	}
	deadline := time.Now().Add(successorSettleTime)
	for {
		status, err := a.Health(ctx)
		if err != nil {
			return nil, err
		}
		if err := ctx.Err(); err != nil { // an interrupted check reports a failed successor as unknown
			return nil, err
		}
		takeovers := j.findTakeovers(before, status, stored)
		if err := saveSuccessions(takeovers); err != nil {
			return nil, err
		}
		takeovers = slices.DeleteFunc(takeovers, func(s takeover) bool { return !j.removes(s.predecessor.Config) })
		held, err = j.checkTakeovers(takeovers)
		allInUse := !slices.ContainsFunc(takeovers, func(s takeover) bool { return s.successor.Observed != observed.InUse })
		if err != nil || allInUse || time.Now().After(deadline) {
			return held, err
		}
		time.Sleep(successorSettleTime / 6) // Health reports no events, so poll
	}
}

func (j *Join) isUnlisted(c agent.Certificate) bool {
	if c.Config.Profile != config.General {
		return false
	}
	return !hasProfile(j.Command.Programs, c.Config.ProfileName()) || j.removes(c.Config)
}

func (j *Join) findTakeovers(before []agent.Certificate, now *agent.Status, stored successionsFile) (found []takeover) {
	baseline := before
	if stored.isUnknown() {
		baseline = nil // a certificate may have gained any shared name in an earlier join
	}
	for _, old := range before {
		for _, next := range now.Certificates {
			if !j.isUnlisted(old) || old.Name == next.Name || j.removes(next.Config) {
				continue
			}
			s := takeover{predecessor: old, successor: next}
			if i := slices.IndexFunc(now.Unverified, func(u install.UnverifiedCertificate) bool { return u.Certificate == next.Name }); i >= 0 {
				s.unverified = &now.Unverified[i]
			}
			if s.sharesPortOrNewName(baseline) || slices.Contains(stored.Pending, s.names()) {
				found = append(found, s)
			}
		}
	}
	return found
}

func (s takeover) sharesPortOrNewName(before []agent.Certificate) bool {
	old, next := s.predecessor.Config, s.successor.Config
	switch port := probe.Port(old.Service.Probe); {
	case old.Profile != config.General, next.Profile != config.General:
		return false
	case old.Usage() != next.Usage():
		return false
	case port != 0 && port == probe.Port(next.Service.Probe) && agent.UnitOf(old) != agent.UnitOf(next):
		return true
	}
	gained := sharedNames(s.predecessor, s.successor)
	if i := slices.IndexFunc(before, func(c agent.Certificate) bool { return c.Name == next.Name }); i >= 0 {
		gained = lists.Subtract(gained, sharedNames(s.predecessor, before[i])...)
	}
	return len(gained) > 0
}

// sharedNames returns the names of each certificate for which the other certificate is valid too.
func sharedNames(a, b agent.Certificate) []string {
	if a.Leaf == nil || b.Leaf == nil {
		return nil
	}
	return slices.Concat(coveredNames(a.Leaf, b.Leaf), coveredNames(b.Leaf, a.Leaf))
}

func coveredNames(cert, other *install.Inspected) []string {
	return lists.Filter(x509util.AltNames(other.Presented[0]), func(name string) bool { return cert.Presented[0].VerifyHostname(name) == nil })
}

func (c Customization) checkTakeovers(takeovers []takeover) (held map[string]error, err error) {
	held = map[string]error{}
	for _, s := range takeovers {
		switch {
		case c.Force:
		case s.successor.Observed.HasFailed():
			return nil, s.failure()
		case !s.works():
			held[s.predecessor.Name] = fmt.Errorf("%w. Prune again once %s works, or add --force if omen-agent cannot check that", errSuccessorPending, s.successor.Profile)
		}
	}
	return held, nil
}

func (s takeover) works() bool {
	if s.successor.Config.Service.Probe != "" {
		return s.successor.Observed == observed.InUse
	}
	return s.successor.Observed == observed.Installed && s.unverified == nil
}

func (s takeover) failure() error {
	unit := agent.UnitOf(s.successor.Config)
	reason := unit + " does not stay running"
	if s.unverified != nil {
		reason = s.unverified.Reason
	}
	hint := "fix the cause, and run the same command again. To see the unit's log, run: " + termsafe.Command("journalctl", "-u", unit)
	return step.Wrap(agent.StepProbe, "", errhint.Errorf(hint, "%s has failed, and cannot replace %s: %s", s.successor.Profile, s.predecessor.Profile, reason))
}

// possiblePredecessors returns the certificates that a change may delete only after [Join.checkSuccessors].
func (c *change) possiblePredecessors(before []agent.Certificate) map[string]error {
	held := map[string]error{}
	if len(c.remove) == 0 || !slices.ContainsFunc(c.config.Certificates, func(cert config.Certificate) bool { return cert.Profile == config.General }) {
		return held
	}
	for _, old := range before {
		if old.Config.Profile == config.General && slices.Contains(c.remove, old.Name) {
			held[old.Name] = errSuccessorPending
		}
	}
	return held
}
