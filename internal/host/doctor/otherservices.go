// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"crypto/x509"
	"maps"
	"slices"
	"time"

	"funlab.casa/omen/install/probe"
	"funlab.casa/omen/install/service"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/termsafe"
)

const otherServiceTimeout = 3 * time.Second

// checkOtherServices finds services that read the files of another service's certificate. Nothing
// reloads them after a renewal. The keys of services are profile names.
func (env *checkEnv) checkOtherServices(ctx context.Context, services map[string]config.Service) []Result {
	return collectResults(slices.Sorted(maps.Keys(services)), func(profile string) []Result {
		svc := services[profile]
		isConfigured := slices.ContainsFunc(env.config.Certificates, func(c config.Certificate) bool {
			return c.ProfileName() == profile || probe.Port(c.Service.Probe) == probe.Port(svc.Probe)
		})
		if isConfigured {
			return nil
		}
		return env.checkOtherService(ctx, profile, svc)
	})
}

func (env *checkEnv) checkOtherService(ctx context.Context, profile string, svc config.Service) []Result {
	states, err := env.unitStates(ctx, []string{svc.Unit})
	if err != nil {
		return warningResult(svc.Unit, termsafe.Command("systemctl", "status", svc.Unit), "not checked: %v", err)
	}
	// A connection could start a stopped service through socket activation.
	if !slices.ContainsFunc(states, func(s service.State) bool { return s.Name == svc.Unit && s.Active == "active" }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, otherServiceTimeout)
	defer cancel()
	for _, c := range env.installedCertificates() {
		leaf, _ := probe.Presented(ctx, svc.Probe, c.Leaf.Presented[0]) // a service that is not configured need not offer TLS
		if leaf != nil && env.isPredecessor(leaf, c) {
			hint := "give the service its own certificate: add the profile " + profile + " to this host in fleet.toml or agent.toml. Until then, reload the service after each renewal"
			return warningResult(svc.Unit, hint, "%s presents an outdated certificate for %s, which is valid until %s",
				svc.Probe, c.CommonName, termsafe.Time(leaf.NotAfter))
		}
	}
	return nil
}

// isPredecessor reports whether leaf is an earlier issue of c. Only the most recent generations are
// stored, so it compares the common name and the issuer.
func (env *checkEnv) isPredecessor(leaf *x509.Certificate, c agent.Certificate) bool {
	isInstalled := slices.ContainsFunc(env.installedCertificates(), func(other agent.Certificate) bool { return leaf.Equal(other.Leaf.Presented[0]) })
	if isInstalled || leaf.Subject.CommonName != c.CommonName || leaf.NotBefore.After(c.NotBefore) {
		return false
	}
	authorities := slices.Concat(c.Leaf.Presented[1:], env.agent.Roots(c.Config.Anchor))
	return slices.ContainsFunc(authorities, func(ca *x509.Certificate) bool { return leaf.CheckSignatureFrom(ca) == nil })
}
