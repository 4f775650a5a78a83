// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/install/unitfile"
	"funlab.casa/omen/internal/host/agent"
)

func certificateChecks() []Check {
	needs := []string{"certificates-installed"}
	return []Check{
		{
			Name: "certificates-installed", Area: AreaInstall, needsRoot: true, run: checkInstalled,
			Description: "every configured certificate is in the set in use",
			Hint:        "omen-agent renew",
		},
		{
			Name: "certificate-validity", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkValidity),
			Description: "no certificate has expired, is not valid yet, or is overdue for renewal",
			Hint:        "omen-agent renew; then check that omen-agent run is running: systemctl status " + unitfile.Agent,
		},
		{
			Name: "certificate-chain", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkChain),
			Description: "each chains to a root of its set's CA file",
			Hint:        "omen-agent renew; if the CA was replaced, add its new root to the anchor file first",
		},
		{
			Name: "certificate-pair", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkKeyMatch),
			Description: "each key belongs to its certificate",
			Hint:        "omen-agent renew, which makes a new key and certificate",
		},
		{
			Name: "certificate-usage", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkUsage),
			Description: "each has exactly the extended key usage of its profile: to Keylime, clientAuth is an administrator",
			Hint:        "set server_flag and client_flag in the PKI role so that only one is true, then omen-agent renew",
		},
		{
			Name: "certificate-names", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkNames),
			Description: "each has the common name, the DNS names, the addresses and the URI of agent.toml, or the names of its PKI role",
			Hint:        "omen-agent renew; if OpenBao refuses the name, an operator adds it to this host's PKI role",
		},
		{
			Name: "certificate-owner", Area: AreaInstall, dependsOn: needs, run: newDamageCheck(true, "mode and owner of every file are as they were installed"),
			Description: "files of the set have the mode and the owner that they were installed with",
			Hint:        "omen-agent renew, which restores them; then find the program that changed them",
		},
		{
			Name: "certificate-files", Area: AreaInstall, dependsOn: needs, run: newDamageCheck(false, "no file was changed, added or removed"),
			Description: "no file of the set was changed, added or removed",
			Hint:        "omen-agent renew, which replaces them; then find the program that changed them",
		},
		{
			Name: "certificate-keys", Area: AreaInstall, dependsOn: needs, run: checkKeysUnsealed,
			Description: "sealed keys are where their services read them",
			Hint:        "omen-agent unseal; to have it done at boot: systemctl enable " + unitfile.Unseal,
		},
		{
			Name: "last-renewal", Area: AreaInstall, needsRoot: true, run: checkLastRenewal,
			Description: "the last attempt to renew succeeded, and the set in use was proven",
			Hint:        "fix what the message names, then omen-agent renew",
		},
	}
}

// certificateSets returns the state of each configured certificate set.
func (env *checkEnv) certificateSets() []agent.SetState {
	if len(env.config.Certificates) == 0 {
		return nil
	}
	return env.state().Sets
}

// checkEachCertificateSet runs check on every installed certificate set. If check returns no
// results for a set, that set is reported as OK with okMessage.
func (env *checkEnv) checkEachCertificateSet(okMessage string, check func(agent.SetState) []Result) []Result {
	return checkEach(env.certificateSets(), "nothing is installed", func(s agent.SetState) []Result {
		if s.Err != nil {
			return nil
		}
		return resultsOr(check(s), okResult(s.Name, "%s", okMessage))
	})
}

// installedCertificates returns the installed leaf certificates. It omits entries that install only
// a root CA.
func (env *checkEnv) installedCertificates() []agent.Certificate {
	return slices.DeleteFunc(slices.Clone(env.state().Certificates), func(c agent.Certificate) bool { return c.Leaf == nil })
}

// forEachCertificate turns a check of one certificate into a check of all installed certificates.
func forEachCertificate(check func(*checkEnv, agent.Certificate) []Result) func(context.Context, *checkEnv) []Result {
	return func(_ context.Context, env *checkEnv) []Result {
		return checkEach(env.installedCertificates(), "nothing is installed", func(c agent.Certificate) []Result { return check(env, c) })
	}
}

func checkInstalled(_ context.Context, env *checkEnv) []Result {
	return checkEach(env.certificateSets(), "agent.toml has no certificate", func(s agent.SetState) []Result {
		if errors.Is(s.Err, install.ErrNotInstalled) {
			return problemResult(s.Name, "", "no certificate of this set is installed")
		}
		if s.Err != nil {
			return env.errorResultFor(s.Name, s.Err)
		}
		var missing []string
		for _, c := range s.Inspected {
			if c.Missing != nil {
				missing = append(missing, c.Name)
			}
		}
		if len(missing) > 0 {
			return append(problemResult(s.Name, "", "missing: %s", strings.Join(missing, ", ")), okResult(s.Name, "%d others", len(s.Inspected)-len(missing))...)
		}
		return okResult(s.Name, "%d certificates in %s", len(s.Inspected), s.Dir)
	})
}

func checkValidity(_ *checkEnv, c agent.Certificate) []Result {
	now := time.Now()
	lifetime := c.NotAfter.Sub(c.NotBefore)
	message := "until " + c.NotAfter.Format(time.RFC3339)
	switch {
	case now.After(c.NotAfter):
		return problemResult(c.Name, "", "expired %s", c.NotAfter.Format(time.RFC3339))
	case now.Before(c.NotBefore):
		return problemResult(c.Name, "check this host's clock: timedatectl", "not valid before %s", c.NotBefore.Format(time.RFC3339))
	// Renewal is due after two thirds of the lifetime, and overdue after three quarters.
	case now.After(c.NotBefore.Add(lifetime / 4 * 3)):
		return warningResult(c.Name, "", "%s: renewal is overdue", message)
	}
	return okResult(c.Name, "%s", message)
}

func checkChain(env *checkEnv, c agent.Certificate) []Result {
	return env.okUnlessError(c.Name, c.Leaf.Chain, "chains to a root")
}

func checkKeyMatch(env *checkEnv, c agent.Certificate) []Result {
	if c.NotGiven {
		return nil // the key is still sealed; the "certificate-keys" check reports that
	}
	return env.okUnlessError(c.Name, c.Leaf.Pair, "the key matches the certificate")
}

func checkUsage(env *checkEnv, c agent.Certificate) []Result {
	return env.okUnlessError(c.Name, c.Leaf.Usage, "has the right extended key usage")
}

func checkNames(_ *checkEnv, c agent.Certificate) []Result {
	want := c.Config
	names := c.Config.DNS
	switch {
	case want.CommonName == "":
		return notApplicable("%s: its names come from its PKI role, which was not read yet", c.Name)
	// Accept the PKI role's first name among the certificate's names, and not only as its common
	// name. The role's first name may have changed since the certificate was issued.
	case want.NamesFromRole():
		names = append([]string{want.CommonName}, names...)
	case c.CommonName != want.CommonName:
		return problemResult(c.Name, "", "it is for %q, agent.toml says %q", c.CommonName, want.CommonName)
	}
	for _, name := range names {
		if !slices.Contains(c.Leaf.DNSNames, name) {
			return problemResult(c.Name, "", "it lacks the DNS name %s", name)
		}
	}
	for _, ip := range want.IP {
		if !slices.Contains(c.Leaf.Addresses, ip.String()) {
			return problemResult(c.Name, "", "it lacks the address %s", ip)
		}
	}
	if want.URI != "" && !slices.Contains(c.Leaf.URIs, want.URI) {
		return problemResult(c.Name, "", "it lacks the URI %s", want.URI)
	}
	return okResult(c.Name, "%s", c.CommonName)
}

// newDamageCheck returns a check that reports modified files in each certificate set. If ownership is
// true, the check reports changed modes and owners. Otherwise it reports all other changes.
func newDamageCheck(ownership bool, okMessage string) func(context.Context, *checkEnv) []Result {
	return func(_ context.Context, env *checkEnv) []Result {
		return env.checkEachCertificateSet(okMessage, func(s agent.SetState) []Result {
			damage := slices.DeleteFunc(slices.Clone(s.Damage), func(d install.Damage) bool { return (d.Harm == install.Reowned) != ownership })
			return collectResults(damage, func(d install.Damage) []Result { return problemResult(s.Name, "", "%s", d) })
		})
	}
}

func checkKeysUnsealed(_ context.Context, env *checkEnv) []Result {
	return env.checkEachCertificateSet("no key is sealed", func(s agent.SetState) []Result {
		return collectResults(s.Inspected, func(c install.Inspected) []Result {
			switch {
			case c.KeyPlace != install.KeySealed:
				return nil
			case c.NotGiven:
				return problemResult(c.Name, "", "the key was not unsealed: its service cannot read it")
			}
			return okResult(c.Name, "sealed on the disk, unsealed in memory")
		})
	})
}

func checkLastRenewal(_ context.Context, env *checkEnv) []Result {
	if len(env.config.Certificates) == 0 {
		return notApplicable("agent.toml has no certificate")
	}
	status := env.state()
	switch {
	case status.Err != nil:
		return env.errorResult(status.Err)
	case status.Interrupted:
		return problemResult("", "omen-agent renew; or go back: omen-agent rollback --certificate NAME", "an installation was interrupted: nobody checked that services present these certificates")
	case status.Failure != nil:
		return problemResult("", "", "%s failed: %s", status.LastAttempt.Format(time.RFC3339), status.Failure.Message)
	case status.LastSuccess.IsZero():
		return notApplicable("no renewal is on record")
	}
	return okResult("", "%s", status.LastSuccess.Format(time.RFC3339))
}
