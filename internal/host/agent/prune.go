// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/internal/host/step"
	"funlab.casa/omen/internal/shared/config"
)

// ErrMayBeInUse means that omen-agent cannot tell whether a service uses a certificate.
var ErrMayBeInUse = errors.New("cannot tell whether it is still in use")

// CheckUnused returns nil if the configured service of the named certificate does not use its files,
// or if there is no such service. It does not look for other programs that read the files.
func (a *Agent) CheckUnused(ctx context.Context, name string) error {
	s := a.State()
	f := a.observe(ctx, s, checkPorts)
	if err := errors.Join(append(f.unknown, s.Err)...); err != nil {
		return fmt.Errorf("%w: %w", ErrMayBeInUse, err)
	}
	for _, c := range s.Certificates {
		if c.Name == name && c.Serial != "" {
			return checkUnused(c.Config, f.services[name], s.isUnverified(c))
		}
	}
	return nil
}

// checkUnused trusts a failed probe only if that probe has succeeded before. Otherwise, the service
// may be using the certificate on another port.
func checkUnused(c *config.Certificate, f serviceFacts, isUnverified bool) error {
	hasService := c.UnitName() != "" || len(c.Service.Start)+len(c.Service.Reload) > 0 || c.Service.Signal != "" || c.Service.Probe != ""
	switch {
	case f.probe != nil && f.probe.Err == nil:
		return fmt.Errorf("%s still presents it", cmp.Or(c.UnitName(), "its service"))
	case !hasService || f.unit.Active == "inactive" || f.unit.Active == "failed":
		return nil
	case f.probe != nil && !isUnverified && (f.probe.PortClosed() || errors.As(f.probe.Err, new(*probe.WrongLeafError))):
		return nil
	}
	return fmt.Errorf("%w by %s", ErrMayBeInUse, c.ConsumerName())
}

// UninstallCertificates restores the original files of each set that has only the named certificates.
func (a *Agent) UninstallCertificates(ctx context.Context, names []string) error {
	for _, s := range a.sets() {
		if len(s.certs) == 0 || slices.ContainsFunc(s.names(), func(name string) bool { return !slices.Contains(names, name) }) {
			continue
		}
		if _, err := s.installer.Uninstall(ctx, s.items); err != nil && !errors.Is(err, install.ErrNotInstalled) {
			return step.Wrap(StepInstall, s.name, err)
		}
	}
	return nil
}

// NeedsRenewalFor reports whether switching to another configuration requires new certificates.
func (a *Agent) NeedsRenewalFor(next *config.Config) bool {
	return fingerprint(a.config) != fingerprint(next)
}
