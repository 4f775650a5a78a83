// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"errors"
	"fmt"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/system/probe"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/errhint"
)

// explainProfile adds a hint to an installation error, on how to override the certificate's
// profile. The operator did not write the profile's settings, and may not
// know that they exist.
func (s certSet) explainProfile(err error) error {
	if s.isKeylime() || len(s.certs) == 0 {
		return err
	}
	return explainProfile(s.certs[0], err)
}

func explainProfile(cert *config.Certificate, err error) error {
	var hint string
	switch {
	case errors.As(err, new(*service.ReloadError)) && cert.ReloadsByProfile():
		hint = joinHints(errhint.Of(err), overrideHint(cert))
	case errors.As(err, new(*probe.WrongLeafError)) && cert.NotServedHint() != "":
		hint = joinHints(cert.NotServedHint(), errhint.Of(err))
	default:
		return err
	}
	return errhint.Errorf(hint, "%w", err)
}

// ExplainFinding returns the error of a finding. If the service presents the wrong certificate, it
// adds the hint from the certificate's profile.
func (a *Agent) ExplainFinding(f install.Finding) error {
	cert := a.certificate(f.Certificate)
	if cert == nil {
		return f.Err
	}
	return explainProfile(cert, f.Err)
}

// overrideHint returns a hint on how to override a profile's reload command in agent.toml.
func overrideHint(cert *config.Certificate) string {
	// A unit's own reload usually fails for an error in the service's configuration, which would also keep
	// the service from starting.
	if len(cert.Service.Reload) == 0 {
		return ""
	}
	override := "set reload to your own command"
	if cert.Service.Unit != "" {
		override = `set action = "restart"`
	}
	return fmt.Sprintf("if the reload of profile %s cannot work on this host, %s in [certificate.service] of certificate %s in agent.toml",
		cert.ProfileName(), override, cert.Name)
}

func joinHints(first, second string) string {
	if first == "" || second == "" {
		return first + second
	}
	return first + "; " + second
}

// CheckOutdated returns an error if a service still presents one of this host's previous
// certificates. The new certificate stays installed, and the service loads it at its next restart.
func (o *Outcome) CheckOutdated() error {
	for _, d := range o.Unverified {
		if d.Outdated {
			return step.Wrap(StepProbe, d.Certificate, errhint.Errorf(d.Remedy, "the new certificate is installed, but %s", d.Reason))
		}
	}
	return nil
}
