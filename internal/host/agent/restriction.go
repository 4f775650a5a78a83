// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/shared/keylimestate"
	"funlab.casa/omen/internal/util/errhint"
)

// RestrictionHint is the hint for every error that [IsRestricted] accepts.
const RestrictionHint = `to see why Keylime does not attest this host, run "omen host NAME" as an operator. ` +
	"Once it does, omen-agent.service gets the certificates and secrets by itself"

// errRestricted means that OpenBao has given this host a token that can only renew the certificate of
// the Keylime agent and send reports.
var errRestricted = errors.New("OpenBao restricts this host for lack of attestation") //nolint:staticcheck // OpenBao is a proper name

// IsRestricted reports whether err means that OpenBao withholds something because Keylime does not
// attest this host. It returns false if a reload or probe has failed too.
func IsRestricted(err error) bool {
	return errors.Is(err, errRestricted) && !IsNotServed(err) || step.RuleOf(err) == attest.RuleUnattested
}

func restrictionOf(session *bao.Session) string {
	return session.Metadata[keylimestate.RestrictionMetadata]
}

func restrictionError(cause string) error {
	return errhint.Errorf(RestrictionHint, "%w: %s", errRestricted, keylimestate.DescribeUnattested(cause))
}

// checkRestriction returns an error if the session's token is restricted.
func checkRestriction(session *bao.Session) error {
	if cause := restrictionOf(session); cause != "" {
		return restrictionError(cause)
	}
	return nil
}

// checkRestrictionFor returns an error if the session's token is restricted, and c is not needed to
// become attested again.
func checkRestrictionFor(session *bao.Session, c *config.Certificate) error {
	if c.Profile == keylime.Agent || c.Usage() == config.UsageRoot {
		return nil
	}
	return checkRestriction(session)
}

// recordRestriction saves whether the session of a login with the host's own role is restricted.
func (a *Agent) recordRestriction(session *bao.Session) {
	cause := restrictionOf(session)
	if a.tpm.LookOnly || cause == a.loadState().Restriction {
		return
	}
	a.saveCheckInNews(func(saved *stateFile) { saved.Restriction = cause })
}

func (s *State) raiseRestrictionAlarm() {
	if s.Restriction != "" {
		s.raise(AlarmRestriction, alarm.Warning, "", restrictionError(s.Restriction).Error())
	}
}
