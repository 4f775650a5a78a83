// SPDX-License-Identifier: Apache-2.0

package doctor

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/agent"
	"funlab.casa/omen/internal/system/unitfile"
	"funlab.casa/omen/internal/util/termsafe"
	"funlab.casa/omen/internal/util/x509util"
)

func certificateChecks() []Check {
	needs := []string{"certificates-installed"}
	return []Check{
		{
			Name: "certificates-installed", Area: AreaInstall, needsRoot: true, run: checkInstalled,
			Description: "Every certificate in agent.toml is installed.",
			Hint:        "omen-agent renew",
		},
		{
			Name: "certificate-validity", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkValidity),
			Description: "Every certificate is currently valid, and none is overdue for renewal.",
			Hint:        `run "omen-agent renew", and then check that automatic renewal is running: systemctl status ` + unitfile.Agent,
		},
		{
			Name: "certificate-chain", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkChain),
			Description: "Every certificate chains to a root in the CA file that was installed with it.",
			Hint:        `run "omen-agent renew". If the CA was replaced, add its new root to the anchor file first`,
		},
		{
			Name: "certificate-pair", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkKeyMatch),
			Description: "Every private key matches its certificate.",
			Hint:        `run "omen-agent renew" to create a new key and certificate`,
		},
		{
			Name: "certificate-usage", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkUsage),
			Description: "Every certificate has exactly the extended key usage of its profile. Keylime treats any certificate with clientAuth as an administrator.",
			Hint:        `set server_flag and client_flag in the PKI role so that only one is true, and then run "omen-agent renew"`,
		},
		{
			Name: "certificate-names", Area: AreaInstall, dependsOn: needs, run: forEachCertificate(checkNames),
			Description: "Every certificate has the common name, DNS names, IP addresses and URI that agent.toml or its PKI role specifies.",
			Hint:        `run "omen-agent renew". If OpenBao refuses the name, add it to this host's PKI role`,
		},
		{
			Name: "certificate-owner", Area: AreaInstall, dependsOn: needs, run: newDamageCheck(true, "every file still has its installed mode and owner"),
			Description: "The installed files still have the mode and owner that omen-agent gave them.",
			Hint:        `run "omen-agent renew" to restore the modes and owners, and then find the program that changed them`,
		},
		{
			Name: "certificate-files", Area: AreaInstall, dependsOn: needs, run: newDamageCheck(false, "no file was changed, added or removed"),
			Description: "No installed file was changed or removed, and no file was added.",
			Hint:        `run "omen-agent renew" to replace the files, and then find the program that changed them`,
		},
		{
			Name: "certificate-keys", Area: AreaInstall, dependsOn: needs, run: checkKeysUnsealed,
			Description: "Every TPM-sealed key has been unsealed, so that its service can read it.",
			Hint:        `run "omen-agent unseal". To unseal the keys at every boot, run: systemctl enable ` + unitfile.Unseal,
		},
		{
			Name: "last-renewal", Area: AreaInstall, needsRoot: true, run: checkLastRenewal,
			Description: "The last renewal succeeded, and its installation was not interrupted.",
			Hint:        `fix the cause in the message, and then run "omen-agent renew"`,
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
			return problemResult(s.Name, "", "no certificate is installed")
		}
		if s.Err != nil {
			return env.errorResultFor(s.Name, s.Err)
		}
		if s.NoFolder {
			return problemResult(s.Name, `mount or restore the directory, or run "omen-agent renew"`, "the directory %s is missing", s.Dir)
		}
		var missing []string
		for _, c := range s.Inspected {
			if c.Missing != nil {
				missing = append(missing, c.Name)
			}
		}
		if len(missing) > 0 {
			return append(problemResult(s.Name, "", "missing: %s", strings.Join(missing, ", ")), okResult(s.Name, "%s installed", countCertificates(len(s.Inspected)-len(missing)))...)
		}
		return okResult(s.Name, "%s in %s", countCertificates(len(s.Inspected)), s.Dir)
	})
}

// countCertificates returns a phrase such as "1 certificate" or "2 certificates".
func countCertificates(n int) string {
	if n == 1 {
		return "1 certificate"
	}
	return strconv.Itoa(n) + " certificates"
}

func checkValidity(_ *checkEnv, c agent.Certificate) []Result {
	now := time.Now()
	lifetime := c.NotAfter.Sub(c.NotBefore)
	message := "valid until " + termsafe.Time(c.NotAfter)
	switch {
	case now.After(c.NotAfter):
		return problemResult(c.Name, "", "expired at %s", termsafe.Time(c.NotAfter))
	case now.Before(c.NotBefore):
		return problemResult(c.Name, `check this host's clock with "timedatectl"`, "not valid before %s", termsafe.Time(c.NotBefore))
	// Renewal is due after two thirds of the lifetime, and overdue after three quarters.
	case now.After(c.NotBefore.Add(lifetime / 4 * 3)):
		return warningResult(c.Name, "", "%s, but its renewal is overdue", message)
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
		return notApplicable("%s takes its names from its PKI role, which has not been read yet", c.Name)
	// Accept the PKI role's first name among the certificate's names, and not only as its common
	// name. The role's first name may have changed since the certificate was issued.
	case want.NamesFromRole():
		names = append([]string{want.CommonName}, names...)
	case c.CommonName != want.CommonName:
		return problemResult(c.Name, "", "the certificate is for %q, but agent.toml says %q", c.CommonName, want.CommonName)
	}
	for _, name := range names {
		if !slices.Contains(c.Leaf.DNSNames, name) {
			return problemResult(c.Name, "", "the certificate lacks the DNS name %s", name)
		}
	}
	for _, ip := range want.IP {
		if !slices.Contains(c.Leaf.Addresses, ip.String()) {
			return problemResult(c.Name, "", "the certificate lacks the address %s", ip)
		}
	}
	if want.URI != "" && !slices.Contains(c.Leaf.URIs, want.URI) {
		return problemResult(c.Name, "", "the certificate lacks the URI %s", want.URI)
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
			case x509util.IsThrowawaySerial(c.Serial):
				return problemResult(c.Name, `run "omen-agent renew"`, "the key was lost, so its service has a throwaway certificate")
			case c.KeyPlace != install.KeySealed:
				return nil
			case c.NotGiven:
				return problemResult(c.Name, "", "the key was not unsealed, so its service cannot read it")
			}
			return okResult(c.Name, "sealed on disk, unsealed in memory")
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
		return problemResult("", `run "omen-agent renew", or roll back with "omen-agent rollback --certificate NAME"`, "an installation was interrupted before omen-agent checked that the services use the new certificates")
	case status.Failure != nil:
		return problemResult("", "", "the renewal at %s failed: %s", termsafe.Time(status.LastAttempt), status.Failure.Message)
	case status.LastSuccess.IsZero():
		return notApplicable("no renewal has been recorded yet")
	}
	return okResult("", "succeeded at %s", termsafe.Time(status.LastSuccess))
}
