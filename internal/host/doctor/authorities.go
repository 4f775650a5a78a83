// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"crypto/x509"
	"slices"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/termsafe"
)

// statusByAlarmLevel maps an alarm level to the status of a check.
var statusByAlarmLevel = map[alarm.Level]Status{alarm.None: OK, alarm.Warning: Warning, alarm.Critical: Problem}

// checkCAExpiry reports when a CA expires. lifetime is the validity period of the certificates that
// the CA issues, and affects the severity of the result.
func checkCAExpiry(subject string, cert *x509.Certificate, lifetime time.Duration) []Result {
	now := time.Now()
	return newResult(statusByAlarmLevel[alarm.CALevel(cert.NotBefore, cert.NotAfter, now, lifetime)], subject, "", "%s (%s)", trust.AuthorityOf(cert).DescribeExpiry(now), termsafe.Time(cert.NotAfter))
}

func checkAnchorFiles(_ context.Context, env *checkEnv) []Result {
	var files []string
	for _, c := range env.config.Certificates {
		if c.Anchor != "" && !slices.Contains(files, c.Anchor) {
			files = append(files, c.Anchor)
		}
	}
	if env.config.SystemTrust() != "" && env.config.PKI.Anchor != "" && !slices.Contains(files, env.config.PKI.Anchor) {
		files = append(files, env.config.PKI.Anchor)
	}
	return append(checkEach(files, "agent.toml names no root CA", func(file string) []Result {
		return checkEach(env.agent.Roots(file), file+" contains no root CA", func(root *x509.Certificate) []Result { return checkCAExpiry(file, root, 0) })
	}), checkSystemStore(env)...)
}

// checkSystemStore verifies that the system trust store contains the roots, if agent.toml enables
// system trust.
func checkSystemStore(env *checkEnv) []Result {
	if env.config.SystemTrust() == "" || env.config.PKI.Anchor == "" {
		return nil
	}
	return collectResults(env.state().VerifySystemTrust(), func(f install.Finding) []Result { return env.okUnlessError(f.Certificate, f.Err, f.Check+" "+f.Detail) })
}

// checkCAs checks the expiry of each PKI mount's CA chain. It fetches the chains from OpenBao, so
// it also covers a CA that has not issued a certificate to this host yet.
func checkCAs(ctx context.Context, env *checkEnv) []Result {
	return checkEach(env.config.Mounts(), msgNoIssuedCertificate, func(path string) []Result {
		chain, err := env.agent.OpenBao().CAChain(ctx, path)
		if err != nil {
			return env.errorResultFor(path, err)
		}
		return checkEach(chain, path+" has no CA", func(ca *x509.Certificate) []Result {
			return checkCAExpiry(path, ca, longestTTL(env.state().Certificates, path))
		})
	})
}

// longestTTL returns the longest TTL that any certificate requests from the PKI mount at path.
func longestTTL(certs []agent.Certificate, path string) (lifetime time.Duration) {
	for _, c := range certs {
		if c.Config.Path == path {
			lifetime = max(lifetime, c.Config.TTL.Duration)
		}
	}
	return lifetime
}

func checkCRLs(ctx context.Context, env *checkEnv) []Result {
	return checkEach(env.config.Mounts(), msgNoIssuedCertificate, func(path string) []Result {
		nextUpdate, err := env.agent.OpenBao().CRLNextUpdate(ctx, path)
		remaining := time.Until(nextUpdate)
		switch {
		case err != nil:
			return env.errorResultFor(path, err)
		case remaining <= 0:
			return warningResult(path, `OpenBao renews the list only with auto_rebuild. See "Settings for each PKI mount" in the manual (plugin/pki-roles.md)`, "the revocation list expired %s ago", alarm.FormatDuration(-remaining))
		}
		return okResult(path, "valid until %s", termsafe.Time(nextUpdate))
	})
}
