// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/install/keylime"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/safefs"
)

// fault is one thing that is not right, before its line is known.
type fault struct {
	at   place
	err  error
	hint string
}

// A table makes the faults of one table of agent.toml.
type table func(key, hint, format string, args ...any) *fault

// in returns a table by its name, and its index among those of that name.
func in(name string, index int) table {
	return func(key, hint, format string, args ...any) *fault {
		return &fault{place{name, index, key}, fmt.Errorf(format, args...), hint}
	}
}

// How a file is checked, as bits.
const (
	required = 0
	optional = 1 // its path may be empty
	secret   = 2 // only its owner may read it
)

// file checks that only root can have written a file, and removes the links from its path.
func (at table) file(key string, path *string, how int, hint string) *fault {
	if *path == "" && how&optional != 0 {
		return nil
	}
	if !filepath.IsAbs(*path) {
		return at(key, hint, "%s is not an absolute path", key)
	}
	real, err := trustedFile(*path, how&secret != 0)
	if errors.Is(err, safefs.ErrUntrusted) || errors.Is(err, errReadable) {
		hint = trustHint(*path, err)
	}
	if err != nil {
		return at(key, hint, "%s: %w", key, err)
	}
	*path = real
	return nil
}

// keepSound checks the configuration, removes its invalid parts, and returns the first fault of each.
func (c *Config) keepSound() (faults []error) {
	drop := func(f *fault, remove func()) {
		if f != nil {
			faults = append(faults, c.errorOf(f))
			remove()
		}
	}
	server := c.checkOpenBao()
	drop(server, func() { c.OpenBao.without(server.at.key) })
	drop(c.checkTPM(), func() { c.TPM = empty().TPM })
	drop(c.checkSeal(), func() { c.Seal = empty().Seal })
	drop(c.Boot.check(), func() { c.Boot = empty().Boot })
	drop(c.checkPKI(), func() { c.PKI.Anchor = "" })
	drop(c.checkKeylime(), func() { c.Keylime.ClientCA, c.Keylime.ServerCA = "", "" })
	drop(c.Keylime.checkSettings(), c.Keylime.clearSettings)
	drop(c.checkReaders(), func() { c.Keylime.Readers = nil })
	drop(c.checkMetrics(), func() { c.Metrics = Metrics{} })
	var sound []Certificate
	for i := range c.Certificates {
		if f := c.Certificates[i].check(i); f != nil {
			faults = append(faults, c.errorOf(f))
		} else {
			sound = append(sound, c.Certificates[i])
		}
	}
	if len(sound) == len(c.Certificates) {
		drop(c.checkCertificates(), func() {})
	}
	drop(c.checkSinks(), func() { c.Sinks = nil })
	if len(c.Secrets) > 0 {
		drop(c.checkSecrets(), func() { c.Secrets = nil })
	}
	if c.Alarm.Command != nil {
		drop(c.checkAlarm(), func() { c.Alarm = Alarm{} })
	}
	if c.Keylime.Quarantine {
		drop(c.checkQuarantine(), func() { c.Keylime.Quarantine = false })
	}
	drop(c.checkPollInterval(), func() { c.Keylime.PollInterval = &Duration{defaultPollInterval} })
	drop(c.checkWorkloadAPI(), func() { c.WorkloadAPI = WorkloadAPI{} })
	c.Certificates, c.trust = splitTrust(sound) // last: faults know a certificate by its index
	return faults
}

// without clears only the invalid value: an address can be diagnosed without a CA.
func (o *OpenBao) without(key string) {
	switch key {
	case "addresses":
		o.Addresses = nil
	case "role":
		o.Role = ""
	case "ca_file":
		o.CAFile = ""
	case "wanted_name":
		o.WantedName = ""
	}
}

func (c *Config) checkOpenBao() *fault {
	o, at := c.OpenBao, in("openbao", 0)
	if len(o.Addresses) == 0 {
		return at("addresses", "add it, for example: addresses = [\"https://spire.funlab.casa:8200\"]", "the address of OpenBao is missing")
	}
	for _, a := range o.Addresses {
		_, err := attest.Audience(a, o.Namespace, o.AuthPath)
		if strings.ContainsFunc(a, func(r rune) bool { return r >= utf8.RuneSelf }) {
			err = errors.New("use the form of the host name that starts with xn--")
		}
		if err != nil {
			return at("addresses", "an address has the form https://host:port, and auth_path the form auth/<mount>", "%q: %w", a, err)
		}
	}
	if o.Role == "" {
		return at("role", "set role to the role of the auth method for this host", "role is missing")
	}
	if o.WantedName != "" && attest.CheckHostName(o.WantedName) != nil {
		err := checkHostName(o.WantedName, 63)
		if err == nil {
			err = errors.New("not a single label, or a reserved name")
		}
		return at("wanted_name", "use letters, digits and hyphens; root and default are reserved", "wanted_name = %q: %w", o.WantedName, err)
	}
	return at.file("ca_file", &c.OpenBao.CAFile, required, "name a PEM file with the CA of OpenBao's own "+
		"certificate; verification cannot be disabled")
}

// checkSeal refuses PCRs that a program can set to anything: 16 and 23 can be
// reset by anybody, 17 to 22 by a dynamic launch, and what extends 16 and 21 to 23
// does not count as an update between policy and unsealing (TCG PC Client Platform
// TPM Profile 1.05, section 4.6).
func (c *Config) checkSeal() *fault {
	s, at := c.Seal, in("seal", 0)
	switch {
	case s.Policy == "none" && (s.PCRs != nil || s.Bank != ""):
		return at("policy", "policy = \"none\" accepts any state of the machine: remove pcrs and pcr_bank", "policy = \"none\" together with PCRs")
	case s.Policy == "none":
		return nil
	case s.Policy != "pcr":
		return at("policy", "use \"pcr\", or \"none\" to accept any state of the machine", "policy = %q", s.Policy)
	}
	if err := (attest.Selection{Bank: s.Bank, PCRs: s.PCRs}).Check(); err != nil {
		return at("pcrs", "use PCRs of one bank, sha256 or sha384, in ascending order", "%w", err)
	}
	if i := slices.IndexFunc(s.PCRs, func(pcr int) bool { return pcr == 16 || pcr > 20 }); i >= 0 {
		return at("pcrs", "use PCRs 0 to 15; the default is 7", "PCR %d can be changed by programs while the system is running", s.PCRs[i])
	}
	return nil
}

var eks = []string{"auto", "rsa2048", "p256", "p384"}

func (c *Config) checkTPM() *fault {
	t, at := &c.TPM, in("tpm", 0)
	var certificate *fault
	switch {
	case !slices.Contains(eks, t.EK):
		return at("ek", "use one of "+strings.Join(eks, ", "), "ek = %q", t.EK)
	case !strings.HasPrefix(t.Device, "unix:/") && !strings.HasPrefix(t.Device, "tcp:") && !strings.HasPrefix(t.Device, "/dev/"):
		return at("device", "use /dev/tpmrm0, unix:PATH or tcp:HOST:PORT", "device = %q", t.Device)
	case t.EKCertificate != NoCertificate:
		certificate = at.file("ek_certificate", &t.EKCertificate, optional, "name a file with the vendor's certificate of this "+
			"TPM, DER or PEM; or use \"none\"")
	case t.EKIntermediates != "":
		return at("ek_intermediates", "remove one of the two lines", "ek_intermediates together with ek_certificate = \"none\"")
	}
	if certificate != nil {
		return certificate
	}
	const intermediatesHint = "name a PEM file with the vendor's CA certificates, starting with the issuer of this TPM's certificate"
	const authHint = "name a file with the authorisation value, mode 0600"
	if f := at.file("ek_intermediates", &t.EKIntermediates, optional, intermediatesHint); f != nil {
		return f
	}
	if f := at.file("owner_auth_file", &t.OwnerAuthFile, optional|secret, authHint); f != nil {
		return f
	}
	return at.file("endorsement_auth_file", &t.EndorsementAuthFile, optional|secret, authHint)
}

func (c *Config) checkPKI() *fault {
	if !mountPath.MatchString(c.PKI.Path) {
		return in("pki", 0)("path", "name the PKI mount of the issuing CA, for example \"pki_int\"", "path = %q", c.PKI.Path)
	}
	return in("pki", 0).file("anchor", &c.PKI.Anchor, required, "name a PEM file with the trusted root certificate")
}

func (b *Boot) check() *fault {
	if b.Hold.Duration < 0 || b.Hold.Duration > mostHold {
		return in("boot", 0)("hold", "use at most \"8m\"; \"0s\" disables waiting", "hold = %q", b.Hold)
	}
	return nil
}

func (c *Config) checkKeylime() *fault {
	k, at := &c.Keylime, in("keylime", 0)
	if f := at.file("client_ca", &k.ClientCA, optional, "name a PEM file with the root of the CA for Keylime's client certificates"); f != nil {
		return f
	}
	return at.file("server_ca", &k.ServerCA, optional, "name a PEM file with the root and intermediates of the "+
		"CA for Keylime's server certificates")
}

// maxReaders bounds what a person vouches for by name.
const maxReaders = 32

// unitName is a unit that can be enabled, or started by one (systemd.unit(5)).
var unitName = regexp.MustCompile(`^[A-Za-z0-9:_.@\\-]{1,240}\.(service|timer|path)$`)

// checkReaders refuses what names neither a unit nor a file.
func (c *Config) checkReaders() *fault {
	if len(c.Keylime.Readers) > maxReaders {
		return in("keylime", 0)("readers", "list at most 32", "too many readers: %d", len(c.Keylime.Readers))
	}
	for _, r := range c.Keylime.Readers {
		if !unitName.MatchString(r) && (!filepath.IsAbs(r) || filepath.Clean(r) != r) {
			return in("keylime", 0)("readers", "use a unit (\"backup.timer\") or the full path of a cron file", "invalid readers entry %q", r)
		}
	}
	return nil
}

// checkCertificates checks the certificates against each other and against the rest of the host.
func (c *Config) checkCertificates() *fault {
	if len(c.Certificates)+len(c.Secrets) == 0 {
		return in("certificate", 0)("", "add a [[certificate]] table for each certificate of this host", "no certificate is configured")
	}
	if len(c.Certificates) > attest.MaxKeys {
		return in("certificate", attest.MaxKeys)("", "a host can have at most 16", "too many certificates: %d", len(c.Certificates))
	}
	for _, check := range []func(int) *fault{c.checkUnique, c.checkTogether} {
		for i := range c.Certificates {
			if f := check(i); f != nil {
				return f
			}
		}
	}
	return nil
}

// checkUnique refuses a name, profile, folder or bundle that an earlier certificate has.
func (c *Config) checkUnique(i int) *fault {
	cert, at := &c.Certificates[i], in("certificate", i)
	var taken []string
	for _, other := range c.Certificates[:i] {
		switch a, b := cert.Files.Folder, other.Files.Folder; {
		case cert.Name == other.Name:
			return at("name", "give each certificate a unique name", "duplicate name %q", cert.Name)
		case cert.Profile == other.Profile && cert.Profile != General:
			return at("profile", "a host runs one of each service: remove one of the tables", "duplicate profile %q", cert.Profile)
		case a != "" && b != "" && (strings.HasPrefix(a+"/", b+"/") || strings.HasPrefix(b+"/", a+"/")):
			return in("certificate.files", i)("folder", "give each certificate a separate folder", "folders %q and %q overlap", a, b)
		}
		taken = append(taken, other.BundleFile, other.SPIFFEBundleFile)
	}
	for _, out := range cert.bundles() {
		if out.path != "" && slices.Contains(taken, out.path) {
			return at(out.key, "use a separate file for each bundle", "duplicate path %s", out.path)
		}
		taken = append(taken, out.path)
	}
	return nil
}

// checkTogether refuses a certificate that does not fit the rest of this host.
func (c *Config) checkTogether(i int) *fault {
	has := func(profile string) bool {
		return slices.ContainsFunc(c.Certificates, func(one Certificate) bool { return one.Profile == profile })
	}
	switch cert, at := &c.Certificates[i], in("certificate", i); {
	case has(keylime.VerifierClient) && !has(keylime.Verifier):
		return at("", "add a certificate with profile keylime-verifier: both are configured together", "profile keylime-verifier-client without keylime-verifier")
	case has(keylime.PushAgent) && (cert.Usage() == Client || cert.Usage() == Both):
		return at("profile", "move it to another host. Keylime treats every client certificate as "+
			"an administrator, and a host that pushes its evidence needs none",
			"profile %s together with keylime-push-agent", cert.Profile)
	case cert.Profile == keylime.PushAgent && has(keylime.Agent):
		return at("profile", "remove one of the two: a host runs one agent", "profile keylime-push-agent together with keylime-agent")
	// An agent.toml that v0.2 accepted stays valid: refusing it would stop the very renewals.
	case cert.word != "" && !program.KnownToV02(cert.word) && c.IsListener(cert):
		return in("certificate.service", i)("probe", "have people use another listener, and name that one in probe", "probe = %q: %s", cert.Service.Probe, ListenerOfHosts)
	}
	return nil
}

// ListenerOfHosts says why OpenBao's own listener, by which hosts log in, gets no certificate
// from here.
const ListenerOfHosts = "hosts log in to OpenBao at the address in probe: if OpenBao is off for longer than this certificate is valid, no host can renew"

// IsListener reports whether a certificate is for an address at which this host logs in.
func (c *Config) IsListener(cert *Certificate) bool {
	probed := plainAddress("https://" + strings.TrimPrefix(cert.Service.Probe, "proxy://"))
	return probed != "" && slices.ContainsFunc(c.OpenBao.Addresses, func(address string) bool { return plainAddress(address) == probed })
}

// plainAddress is an address in the spelling by which two are compared, "" of what is none.
func plainAddress(address string) string {
	plain, err := attest.Audience(address, "", "auth/tpm")
	if err != nil {
		return ""
	}
	return plain
}
