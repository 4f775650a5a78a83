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

// validationError is one thing that is not right, before its line is known.
type validationError struct {
	pos  position
	err  error
	hint string
}

// A errorFunc makes the faults of one table of agent.toml.
type errorFunc func(key, hint, format string, args ...any) *validationError

// errorsIn returns a table by its name, and its index among those of that name.
func errorsIn(name string, index int) errorFunc {
	return func(key, hint, format string, args ...any) *validationError {
		return &validationError{position{name, index, key}, fmt.Errorf(format, args...), hint}
	}
}

// How a file is checked, as bits.
const (
	fileRequired = 0
	fileOptional = 1 // its path may be empty
	fileSecret   = 2 // only its owner may read it
)

// checkFile checks that only root can have written a file, and removes the links from its path.
func (errorAt errorFunc) checkFile(key string, path *string, flags int, hint string) *validationError {
	if *path == "" && flags&fileOptional != 0 {
		return nil
	}
	if !filepath.IsAbs(*path) {
		return errorAt(key, hint, "%s is not an absolute path", key)
	}
	resolved, err := resolveTrustedFile(*path, flags&fileSecret != 0)
	if errors.Is(err, safefs.ErrUntrusted) || errors.Is(err, errReadableByOthers) {
		hint = trustHint(*path, err)
	}
	if err != nil {
		return errorAt(key, hint, "%s: %w", key, err)
	}
	*path = resolved
	return nil
}

// validateAndPrune checks the configuration, removes its invalid parts, and returns the first fault of each.
func (c *Config) validateAndPrune() (errs []error) {
	dropIfInvalid := func(verr *validationError, remove func()) {
		if verr != nil {
			errs = append(errs, c.withLocation(verr))
			remove()
		}
	}
	openBaoErr := c.checkOpenBao()
	dropIfInvalid(openBaoErr, func() { c.OpenBao.clearKey(openBaoErr.pos.key) })
	dropIfInvalid(c.checkTPM(), func() { c.TPM = defaultConfig().TPM })
	dropIfInvalid(c.checkSeal(), func() { c.Seal = defaultConfig().Seal })
	dropIfInvalid(c.Boot.check(), func() { c.Boot = defaultConfig().Boot })
	dropIfInvalid(c.checkPKI(), func() { c.PKI.Anchor = "" })
	dropIfInvalid(c.checkKeylime(), func() { c.Keylime.ClientCA, c.Keylime.ServerCA = "", "" })
	dropIfInvalid(c.Keylime.checkSettings(), c.Keylime.clearSettings)
	dropIfInvalid(c.checkReaders(), func() { c.Keylime.Readers = nil })
	dropIfInvalid(c.checkMetrics(), func() { c.Metrics = Metrics{} })
	var valid []Certificate
	for i := range c.Certificates {
		if verr := c.Certificates[i].check(i); verr != nil {
			errs = append(errs, c.withLocation(verr))
		} else {
			valid = append(valid, c.Certificates[i])
		}
	}
	if len(valid) == len(c.Certificates) {
		dropIfInvalid(c.checkCertificates(), func() {})
	}
	dropIfInvalid(c.checkSinks(), func() { c.Sinks = nil })
	if len(c.Secrets) > 0 {
		dropIfInvalid(c.checkSecrets(), func() { c.Secrets = nil })
	}
	if c.Alarm.Command != nil {
		dropIfInvalid(c.checkAlarm(), func() { c.Alarm = Alarm{} })
	}
	if c.Keylime.Quarantine {
		dropIfInvalid(c.checkQuarantine(), func() { c.Keylime.Quarantine = false })
	}
	dropIfInvalid(c.checkPollInterval(), func() { c.Keylime.PollInterval = &Duration{defaultPollInterval} })
	dropIfInvalid(c.checkWorkloadAPI(), func() { c.WorkloadAPI = WorkloadAPI{} })
	c.Certificates, c.trustProfile = splitTrust(valid) // last: faults know a certificate by its index
	return errs
}

// clearKey clears only the invalid value: an address can be diagnosed without a CA.
func (o *OpenBao) clearKey(key string) {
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

func (c *Config) checkOpenBao() *validationError {
	o, errorAt := c.OpenBao, errorsIn("openbao", 0)
	if len(o.Addresses) == 0 {
		return errorAt("addresses", "add it, for example: addresses = [\"https://spire.funlab.casa:8200\"]", "the address of OpenBao is missing")
	}
	for _, address := range o.Addresses {
		_, err := attest.Audience(address, o.Namespace, o.AuthPath)
		if strings.ContainsFunc(address, func(r rune) bool { return r >= utf8.RuneSelf }) {
			err = errors.New("use the form of the host name that starts with xn--")
		}
		if err != nil {
			return errorAt("addresses", "an address has the form https://host:port, and auth_path the form auth/<mount>", "%q: %w", address, err)
		}
	}
	if o.Role == "" {
		return errorAt("role", "set role to the role of the auth method for this host", "role is missing")
	}
	if o.WantedName != "" && attest.CheckHostName(o.WantedName) != nil {
		err := checkHostName(o.WantedName, 63)
		if err == nil {
			err = errors.New("not a single label, or a reserved name")
		}
		return errorAt("wanted_name", "use letters, digits and hyphens; root and default are reserved", "wanted_name = %q: %w", o.WantedName, err)
	}
	return errorAt.checkFile("ca_file", &c.OpenBao.CAFile, fileRequired, "name a PEM file with the CA of OpenBao's own "+
		"certificate; verification cannot be disabled")
}

// checkSeal refuses PCRs that a program can set to anything: 16 and 23 can be
// reset by anybody, 17 to 22 by a dynamic launch, and what extends 16 and 21 to 23
// does not count as an update between policy and unsealing (TCG PC Client Platform
// TPM Profile 1.05, section 4.6).
func (c *Config) checkSeal() *validationError {
	s, errorAt := c.Seal, errorsIn("seal", 0)
	switch {
	case s.Policy == "none" && (s.PCRs != nil || s.Bank != ""):
		return errorAt("policy", "policy = \"none\" accepts any state of the machine: remove pcrs and pcr_bank", "policy = \"none\" together with PCRs")
	case s.Policy == "none":
		return nil
	case s.Policy != "pcr":
		return errorAt("policy", "use \"pcr\", or \"none\" to accept any state of the machine", "policy = %q", s.Policy)
	}
	if err := (attest.Selection{Bank: s.Bank, PCRs: s.PCRs}).Check(); err != nil {
		return errorAt("pcrs", "use PCRs of one bank, sha256 or sha384, in ascending order", "%w", err)
	}
	if i := slices.IndexFunc(s.PCRs, func(pcr int) bool { return pcr == 16 || pcr > 20 }); i >= 0 {
		return errorAt("pcrs", "use PCRs 0 to 15; the default is 7", "PCR %d can be changed by programs while the system is running", s.PCRs[i])
	}
	return nil
}

var ekTypes = []string{"auto", "rsa2048", "p256", "p384"}

func (c *Config) checkTPM() *validationError {
	t, errorAt := &c.TPM, errorsIn("tpm", 0)
	var certErr *validationError
	switch {
	case !slices.Contains(ekTypes, t.EK):
		return errorAt("ek", "use one of "+strings.Join(ekTypes, ", "), "ek = %q", t.EK)
	case !strings.HasPrefix(t.Device, "unix:/") && !strings.HasPrefix(t.Device, "tcp:") && !strings.HasPrefix(t.Device, "/dev/"):
		return errorAt("device", "use /dev/tpmrm0, unix:PATH or tcp:HOST:PORT", "device = %q", t.Device)
	case t.EKCertificate != NoCertificate:
		certErr = errorAt.checkFile("ek_certificate", &t.EKCertificate, fileOptional, "name a file with the vendor's certificate of this "+
			"TPM, DER or PEM; or use \"none\"")
	case t.EKIntermediates != "":
		return errorAt("ek_intermediates", "remove one of the two lines", "ek_intermediates together with ek_certificate = \"none\"")
	}
	if certErr != nil {
		return certErr
	}
	const intermediatesHint = "name a PEM file with the vendor's CA certificates, starting with the issuer of this TPM's certificate"
	const authHint = "name a file with the authorisation value, mode 0600"
	if verr := errorAt.checkFile("ek_intermediates", &t.EKIntermediates, fileOptional, intermediatesHint); verr != nil {
		return verr
	}
	if verr := errorAt.checkFile("owner_auth_file", &t.OwnerAuthFile, fileOptional|fileSecret, authHint); verr != nil {
		return verr
	}
	return errorAt.checkFile("endorsement_auth_file", &t.EndorsementAuthFile, fileOptional|fileSecret, authHint)
}

func (c *Config) checkPKI() *validationError {
	if !mountPathPattern.MatchString(c.PKI.Path) {
		return errorsIn("pki", 0)("path", "name the PKI mount of the issuing CA, for example \"pki_int\"", "path = %q", c.PKI.Path)
	}
	return errorsIn("pki", 0).checkFile("anchor", &c.PKI.Anchor, fileRequired, "name a PEM file with the trusted root certificate")
}

func (b *Boot) check() *validationError {
	if b.Hold.Duration < 0 || b.Hold.Duration > maxHold {
		return errorsIn("boot", 0)("hold", "use at most \"8m\"; \"0s\" disables waiting", "hold = %q", b.Hold)
	}
	return nil
}

func (c *Config) checkKeylime() *validationError {
	k, errorAt := &c.Keylime, errorsIn("keylime", 0)
	if verr := errorAt.checkFile("client_ca", &k.ClientCA, fileOptional, "name a PEM file with the root of the CA for Keylime's client certificates"); verr != nil {
		return verr
	}
	return errorAt.checkFile("server_ca", &k.ServerCA, fileOptional, "name a PEM file with the root and intermediates of the "+
		"CA for Keylime's server certificates")
}

// maxReaders bounds what a person vouches for by name.
const maxReaders = 32

// unitNamePattern is a unit that can be enabled, or started by one (systemd.unit(5)).
var unitNamePattern = regexp.MustCompile(`^[A-Za-z0-9:_.@\\-]{1,240}\.(service|timer|path)$`)

// checkReaders refuses what names neither a unit nor a file.
func (c *Config) checkReaders() *validationError {
	if len(c.Keylime.Readers) > maxReaders {
		return errorsIn("keylime", 0)("readers", "list at most 32", "too many readers: %d", len(c.Keylime.Readers))
	}
	for _, reader := range c.Keylime.Readers {
		if !unitNamePattern.MatchString(reader) && (!filepath.IsAbs(reader) || filepath.Clean(reader) != reader) {
			return errorsIn("keylime", 0)("readers", "use a unit (\"backup.timer\") or the full path of a cron file", "invalid readers entry %q", reader)
		}
	}
	return nil
}

// checkCertificates checks the certificates against each other and against the rest of the host.
func (c *Config) checkCertificates() *validationError {
	if len(c.Certificates)+len(c.Secrets) == 0 {
		return errorsIn("certificate", 0)("", "add a [[certificate]] table for each certificate of this host", "no certificate is configured")
	}
	if len(c.Certificates) > attest.MaxKeys {
		return errorsIn("certificate", attest.MaxKeys)("", "a host can have at most 16", "too many certificates: %d", len(c.Certificates))
	}
	for _, check := range []func(int) *validationError{c.checkUnique, c.checkCompatible} {
		for i := range c.Certificates {
			if verr := check(i); verr != nil {
				return verr
			}
		}
	}
	return nil
}

// checkUnique refuses a name, profile, folder or bundle that an earlier certificate has.
func (c *Config) checkUnique(i int) *validationError {
	cert, errorAt := &c.Certificates[i], errorsIn("certificate", i)
	var usedPaths []string
	for _, other := range c.Certificates[:i] {
		switch a, b := cert.Files.Folder, other.Files.Folder; {
		case cert.Name == other.Name:
			return errorAt("name", "give each certificate a unique name", "duplicate name %q", cert.Name)
		case cert.Profile == other.Profile && cert.Profile != General:
			return errorAt("profile", "a host runs one of each service: remove one of the tables", "duplicate profile %q", cert.Profile)
		case a != "" && b != "" && (strings.HasPrefix(a+"/", b+"/") || strings.HasPrefix(b+"/", a+"/")):
			return errorsIn("certificate.files", i)("folder", "give each certificate a separate folder", "folders %q and %q overlap", a, b)
		}
		usedPaths = append(usedPaths, other.BundleFile, other.SPIFFEBundleFile)
	}
	for _, bundle := range cert.bundleFiles() {
		if bundle.path != "" && slices.Contains(usedPaths, bundle.path) {
			return errorAt(bundle.key, "use a separate file for each bundle", "duplicate path %s", bundle.path)
		}
		usedPaths = append(usedPaths, bundle.path)
	}
	return nil
}

// checkCompatible refuses a certificate that does not fit the rest of this host.
func (c *Config) checkCompatible(i int) *validationError {
	hasProfile := func(profile string) bool {
		return slices.ContainsFunc(c.Certificates, func(cert Certificate) bool { return cert.Profile == profile })
	}
	switch cert, errorAt := &c.Certificates[i], errorsIn("certificate", i); {
	case hasProfile(keylime.VerifierClient) && !hasProfile(keylime.Verifier):
		return errorAt("", "add a certificate with profile keylime-verifier: both are configured together", "profile keylime-verifier-client without keylime-verifier")
	case hasProfile(keylime.PushAgent) && (cert.Usage() == Client || cert.Usage() == Both):
		return errorAt("profile", "move it to another host. Keylime treats every client certificate as "+
			"an administrator, and a host that pushes its evidence needs none",
			"profile %s together with keylime-push-agent", cert.Profile)
	case cert.Profile == keylime.PushAgent && hasProfile(keylime.Agent):
		return errorAt("profile", "remove one of the two: a host runs one agent", "profile keylime-push-agent together with keylime-agent")
	// An agent.toml that v0.2 accepted stays valid: refusing it would stop the very renewals.
	case cert.programName != "" && !program.KnownToV02(cert.programName) && c.IsListener(cert):
		return errorsIn("certificate.service", i)("probe", "have people use another listener, and name that one in probe", "probe = %q: %s", cert.Service.Probe, ListenerOfHosts)
	}
	return nil
}

// ListenerOfHosts says why OpenBao's own listener, by which hosts log in, gets no certificate
// from here.
const ListenerOfHosts = "hosts log in to OpenBao at the address in probe: if OpenBao is off for longer than this certificate is valid, no host can renew"

// IsListener reports whether a certificate is for an address at which this host logs in.
func (c *Config) IsListener(cert *Certificate) bool {
	probed := canonicalAddress("https://" + strings.TrimPrefix(cert.Service.Probe, "proxy://"))
	return probed != "" && slices.ContainsFunc(c.OpenBao.Addresses, func(address string) bool { return canonicalAddress(address) == probed })
}

// canonicalAddress is an address in the spelling by which two are compared, "" of what is none.
func canonicalAddress(address string) string {
	canonical, err := attest.Audience(address, "", "auth/tpm")
	if err != nil {
		return ""
	}
	return canonical
}
