// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"context"
	"slices"

	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/system/service"
	"funlab.casa/omen/internal/util/x509util"
)

// gatewayProfiles lists the resolvers and load balancers. The way to OpenBao may lead through them, so
// they cannot wait for OpenBao to replace a lost key.
var gatewayProfiles = []string{"bind", "haproxy", "nginx", "unbound"}

// StartWithThrowaways lets the resolvers and load balancers whose sealed keys are lost start with
// self-signed certificates, if renewErr shows that OpenBao cannot be reached. It does nothing for a
// host that OpenBao has refused or restricted, whose services must stay down.
func (a *Agent) StartWithThrowaways(ctx context.Context, renewErr error) {
	s := a.State()
	mayBeRefused := s.WasRefused || s.Restriction != "" || s.saved.readErr != nil
	if !bao.IsUnreachable(renewErr) || mayBeRefused || !slices.ContainsFunc(s.Certificates, s.mayUseThrowaway) {
		return
	}
	if lost, _ := a.restoreKeys(ctx); !lost || ctx.Err() != nil {
		return
	}
	var names []string
	s = a.State() // some keys may just have been unsealed
	for _, c := range s.Certificates {
		if !s.mayUseThrowaway(c) {
			continue
		}
		if err := a.installThrowaway(ctx, c); err != nil {
			a.log.Warn("cannot install a throwaway certificate", "certificate", c.Name, "error", err)
			continue
		}
		names = append(names, c.Name)
	}
	a.startFailedServices(ctx, names)
}

// mayUseThrowaway reports whether c belongs to a resolver or a load balancer that lacks its key, but
// no secret. Without its secret, such a service might run without its access controls. A lost secret
// is known to belong to another service only if the secret and c name different units.
func (s *State) mayUseThrowaway(c Certificate) bool {
	if !c.Key.NotUnsealed || !slices.Contains(gatewayProfiles, c.Profile) {
		return false
	}
	unit := UnitOf(c.Config)
	return !slices.ContainsFunc(s.Secrets, func(secret secrets.Status) bool {
		isLost := len(secret.Keys) == 0
		isForOtherUnit := unit != "" && secret.Unit != "" && secret.Unit != unit
		return isLost && !isForOtherUnit
	})
}

// installThrowaway does nothing if c already is a throwaway, or if its service runs. A running service
// still has its real key in memory, which it would lose at its next reload.
func (a *Agent) installThrowaway(ctx context.Context, c Certificate) error {
	if c.IsThrowaway() {
		return nil
	}
	if unit := UnitOf(c.Config); unit != "" {
		states, err := service.States(ctx, []string{unit})
		if err != nil || slices.ContainsFunc(states, func(s service.State) bool { return s.Active == "active" || s.Active == "reloading" }) {
			return err
		}
	}
	set, err := a.setOf(c.Name)
	if err != nil {
		return err
	}
	a.log.Warn("installing a throwaway certificate, because the key is lost and OpenBao cannot be reached", "certificate", c.Name)
	return set.installer.InstallThrowaway(ctx, set.items)
}

// IsThrowaway reports whether the installed certificate is from [Agent.StartWithThrowaways].
func (c Certificate) IsThrowaway() bool { return x509util.IsThrowawaySerial(c.Serial) }

// HasThrowaway reports whether any installed certificate is a throwaway.
func (s *Status) HasThrowaway() bool {
	return slices.ContainsFunc(s.Certificates, Certificate.IsThrowaway)
}

// noteLogin updates r.WasRefused after an attempt that has logged in, or has tried to.
func (r *Record) noteLogin(hasLoggedIn bool, err error) {
	if isRefused := resultOf(err) == RenewalRefused; isRefused || hasLoggedIn {
		r.WasRefused = isRefused
	}
}
