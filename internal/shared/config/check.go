// SPDX-License-Identifier: Apache-2.0

package config

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"unicode/utf8"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/keylime"
	"funlab.casa/omen/internal/shared/joindoc"
	"funlab.casa/omen/internal/shared/program"
	"funlab.casa/omen/internal/util/lazyregexp"
	"funlab.casa/omen/internal/util/safefs"
)

// A validationError describes one invalid setting. [Config.withLocation] converts it to an [Error]
// with a file name and line number.
type validationError struct {
	pos  position
	err  error
	hint string
}

// An errorFunc creates validation errors for the keys of one table in agent.toml.
type errorFunc func(key, hint, format string, args ...any) *validationError

// newErrorFunc returns the errorFunc for the named table. For an array of tables such as
// [[certificate]], index selects the element.
func newErrorFunc(name string, index int) errorFunc {
	return func(key, hint, format string, args ...any) *validationError {
		return &validationError{position{name, index, key}, fmt.Errorf(format, args...), hint}
	}
}

// Flags for checkTrustedFile.
const (
	fileRequired = 0
	fileOptional = 1 // the path may be empty
	fileSecret   = 2 // only the file's owner may have access
)

// checkTrustedFile verifies that only root can have written the file at *path. On success, it
// replaces *path with the equivalent path without symlinks.
func checkTrustedFile(errorAt errorFunc, key string, path *string, flags int, hint string) *validationError {
	if *path == "" && flags&fileOptional != 0 {
		return nil
	}
	if !filepath.IsAbs(*path) {
		return errorAt(key, hint, "%s is not an absolute path", key)
	}
	resolved, err := resolveTrustedFile(*path, flags&fileSecret != 0)
	if errors.Is(err, safefs.ErrUntrusted) || errors.Is(err, errReadableByOthers) {
		hint = permissionHint(*path, err)
	}
	if err != nil {
		return errorAt(key, hint, "%s: %w", key, err)
	}
	*path = resolved
	return nil
}

// validateAndPrune validates each part of the configuration, removes or resets the invalid parts,
// and returns the first error of each invalid part.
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
	var validCerts []Certificate
	for i := range c.Certificates {
		if verr := c.Certificates[i].check(i); verr != nil {
			errs = append(errs, c.withLocation(verr))
		} else {
			validCerts = append(validCerts, c.Certificates[i])
		}
	}
	if len(validCerts) == len(c.Certificates) {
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
	// Remove the trust store table last, because the checks above identify each certificate by its
	// index.
	c.Certificates, c.trustProfile = extractTrustTable(validCerts)
	return errs
}

// clearKey resets the [openbao] setting with the given TOML key. The other settings are kept so
// that they can still be diagnosed. For example, an address can be tested without a CA file.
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

// JoinHint is the hint for a machine that has not joined. It names the host, because a plain "omen apply"
// does not visit a host that OpenBao still knows, as after a rollback of /etc.
const JoinHint = `make sure that fleet.toml lists the host, and run "omen apply HOST". Or run "omen-agent join" here`

// HasNotJoined reports whether the configuration names neither a server nor a CA.
func (c *Config) HasNotJoined() bool {
	return len(c.OpenBao.Addresses) == 0 && c.OpenBao.CAFile == "" && c.PKI.Anchor == ""
}

func (c *Config) checkOpenBao() *validationError {
	o := c.OpenBao
	errorAt := newErrorFunc("openbao", 0)
	if c.HasNotJoined() {
		return errorAt("addresses", JoinHint, "this machine has not joined: the file names no OpenBao")
	}
	if len(o.Addresses) == 0 {
		return errorAt("addresses", "add it, for example: addresses = [\"https://bao.example.test:8200\"]", "the address of OpenBao is missing")
	}
	for _, address := range o.Addresses {
		_, err := attest.Audience(address, o.Namespace, o.AuthPath)
		if strings.ContainsFunc(address, func(r rune) bool { return r >= utf8.RuneSelf }) {
			err = errors.New("use the form of the host name that starts with xn--")
		}
		if err != nil {
			return errorAt("addresses", "write each address as https://host:port, and auth_path as auth/<mount>", "%q: %w", address, err)
		}
	}
	if o.Role == "" {
		return errorAt("role", "set role to this host's role in the auth method. \"omen init\" creates the role \"omen\"", "role is missing")
	}
	if o.WantedName != "" && attest.CheckHostName(o.WantedName) != nil {
		err := checkHostName(o.WantedName, 63)
		if err == nil {
			err = errors.New("it contains a dot or is a reserved name")
		}
		return errorAt("wanted_name", "use letters, digits and hyphens; root and default are reserved", "wanted_name = %q: %w", o.WantedName, err)
	}
	return checkTrustedFile(errorAt, "ca_file", &c.OpenBao.CAFile, fileRequired, "name a PEM file with the CA of OpenBao's own "+
		"certificate. Verification cannot be disabled")
}

// checkSeal validates the [seal] table. It rejects PCR 16 and PCRs 21 to 23, which can change while
// the system is running:
//
//   - Any program can reset PCRs 16 and 23, and then extend them to a value of its choice.
//   - A dynamic launch resets PCRs 17 to 22. Of those, checkSeal accepts 17 to 20.
//   - Extending PCR 16 or PCRs 21 to 23 does not count as a PCR update, so the TPM does not notice
//     a change between the policy check and the unsealing.
//
// See the TCG PC Client Platform TPM Profile 1.05, section 4.6.
func (c *Config) checkSeal() *validationError {
	s := c.Seal
	errorAt := newErrorFunc("seal", 0)
	switch {
	case s.Policy == "none" && (s.PCRs != nil || s.Bank != ""):
		return errorAt("policy", "remove pcrs and pcr_bank, because policy = \"none\" accepts any boot state", "policy = \"none\" cannot be used together with PCRs")
	case s.Policy == "none":
		return nil
	case s.Policy != "pcr":
		return errorAt("policy", "use \"pcr\", or \"none\" to accept any boot state", "invalid setting policy = %q", s.Policy)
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
	t := &c.TPM
	errorAt := newErrorFunc("tpm", 0)
	var certErr *validationError
	switch {
	case !slices.Contains(ekTypes, t.EK):
		return errorAt("ek", "use one of "+strings.Join(ekTypes, ", "), "invalid setting ek = %q", t.EK)
	case !strings.HasPrefix(t.Device, "unix:/") && !strings.HasPrefix(t.Device, "tcp:") && !strings.HasPrefix(t.Device, "/dev/"):
		return errorAt("device", "use /dev/tpmrm0, unix:PATH or tcp:HOST:PORT", "invalid setting device = %q", t.Device)
	case t.EKCertificate != NoEKCertificate:
		certErr = checkTrustedFile(errorAt, "ek_certificate", &t.EKCertificate, fileOptional, "name a file with the vendor's certificate of this "+
			"TPM in DER or PEM format, or use \"none\"")
	case t.EKIntermediates != "":
		return errorAt("ek_intermediates", "remove one of the two lines", "ek_intermediates cannot be used together with ek_certificate = \"none\"")
	}
	if certErr != nil {
		return certErr
	}
	const intermediatesHint = "name a PEM file with the vendor's CA certificates, starting with the issuer of this TPM's certificate"
	const authHint = "name a file with mode 0600 that contains the hierarchy's password"
	if verr := checkTrustedFile(errorAt, "ek_intermediates", &t.EKIntermediates, fileOptional, intermediatesHint); verr != nil {
		return verr
	}
	if verr := checkTrustedFile(errorAt, "owner_auth_file", &t.OwnerAuthFile, fileOptional|fileSecret, authHint); verr != nil {
		return verr
	}
	return checkTrustedFile(errorAt, "endorsement_auth_file", &t.EndorsementAuthFile, fileOptional|fileSecret, authHint)
}

func (c *Config) checkPKI() *validationError {
	if !mountPathPattern.MatchString(c.PKI.Path) {
		return newErrorFunc("pki", 0)("path", "name the PKI mount of the issuing CA, for example \"pki_int\"", "invalid setting path = %q", c.PKI.Path)
	}
	return checkTrustedFile(newErrorFunc("pki", 0), "anchor", &c.PKI.Anchor, fileRequired, "name a PEM file with the trusted root certificate")
}

func (b *Boot) check() *validationError {
	if b.Hold.Duration < 0 || b.Hold.Duration > maxBootHold {
		return newErrorFunc("boot", 0)("hold", "use at most \"8m\", or \"0s\" to disable waiting", "invalid setting hold = %q", b.Hold)
	}
	return nil
}

func (c *Config) checkKeylime() *validationError {
	k := &c.Keylime
	errorAt := newErrorFunc("keylime", 0)
	if verr := checkTrustedFile(errorAt, "client_ca", &k.ClientCA, fileOptional, "name a PEM file with the root of the CA for Keylime's client certificates"); verr != nil {
		return verr
	}
	return checkTrustedFile(errorAt, "server_ca", &k.ServerCA, fileOptional, "name a PEM file with the root and intermediates of the "+
		"CA for Keylime's server certificates")
}

// maxReaders is the maximum number of entries in [Keylime.Readers].
const maxReaders = 32

// unitNamePattern matches the name of a service, timer or path unit (see systemd.unit(5)).
var unitNamePattern = lazyregexp.New(`^[A-Za-z0-9:_.@\\-]{1,240}\.(service|timer|path)$`)

// checkReaders rejects entries of [Keylime.Readers] that are neither a unit name nor a clean
// absolute path.
func (c *Config) checkReaders() *validationError {
	if len(c.Keylime.Readers) > maxReaders {
		return newErrorFunc("keylime", 0)("readers", "list at most 32", "too many readers: %d", len(c.Keylime.Readers))
	}
	for _, reader := range c.Keylime.Readers {
		if !unitNamePattern.MatchString(reader) && (!filepath.IsAbs(reader) || filepath.Clean(reader) != reader) {
			return newErrorFunc("keylime", 0)("readers", "use a unit (\"backup.timer\") or the full path of a cron file", "invalid readers entry %q", reader)
		}
	}
	return nil
}

// checkCertificates validates the certificates against each other and against the rest of the
// configuration.
func (c *Config) checkCertificates() *validationError {
	// A host that has joined stays in the fleet after its last service is pruned.
	hasJoined := filepath.Base(filepath.Dir(c.OpenBao.CAFile)) == joindoc.DirName
	if len(c.Certificates)+len(c.Secrets) == 0 && !hasJoined && !c.elsewhere {
		return newErrorFunc("certificate", 0)("", "add a [[certificate]] table for each certificate of this host", "no certificate is configured")
	}
	if len(c.Certificates) > attest.MaxKeys {
		return c.tooManyCertificates()
	}
	for _, check := range []func(int) *validationError{c.checkUniqueness, c.checkCompatibility} {
		for i := range c.Certificates {
			if verr := check(i); verr != nil {
				return verr
			}
		}
	}
	return nil
}

// checkUniqueness rejects certificate i if its name, Keylime profile, directory or bundle path
// conflicts with an earlier certificate.
func (c *Config) checkUniqueness(i int) *validationError {
	cert := &c.Certificates[i]
	errorAt := newErrorFunc("certificate", i)
	var usedPaths []string
	for _, other := range c.Certificates[:i] {
		dir, otherDir := cert.Files.Folder, other.Files.Folder
		switch {
		case cert.Name == other.Name:
			return errorAt("name", "give each certificate a unique name", "duplicate name %q", cert.Name)
		case cert.Profile == other.Profile && cert.Profile != General:
			return errorAt("profile", "remove one of the tables, because a host can run each Keylime component only once", "duplicate profile %q", cert.Profile)
		case dir != "" && otherDir != "" && (strings.HasPrefix(dir+"/", otherDir+"/") || strings.HasPrefix(otherDir+"/", dir+"/")):
			return newErrorFunc("certificate.files", i)(cert.Files.dirKey(), "give each certificate a separate directory", "the directories %q and %q overlap", dir, otherDir)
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

// checkCompatibility rejects certificate i if it is incompatible with the other certificates or with
// the OpenBao addresses.
func (c *Config) checkCompatibility(i int) *validationError {
	hasProfile := func(profile string) bool {
		return slices.ContainsFunc(c.Certificates, func(cert Certificate) bool { return cert.Profile == profile })
	}
	cert := &c.Certificates[i]
	errorAt := newErrorFunc("certificate", i)
	switch {
	case hasProfile(keylime.VerifierClient) && !hasProfile(keylime.Verifier):
		return errorAt("", "add a certificate with profile keylime-verifier, because the verifier needs both", "profile keylime-verifier-client requires keylime-verifier")
	case hasProfile(keylime.PushAgent) && (cert.Usage() == UsageClient || cert.Usage() == UsageBoth):
		return errorAt("profile", "move this certificate to another host. Keylime treats the holder of any client certificate as "+
			"an administrator, and a host with the push model agent does not need one",
			"profile %s cannot be used together with keylime-push-agent", cert.Profile)
	case cert.Profile == keylime.PushAgent && hasProfile(keylime.Agent):
		return errorAt("profile", "remove one of the two tables, because a host can run only one Keylime agent", "profile keylime-push-agent cannot be used together with keylime-agent")
	// Reject a certificate for the listener that this host logs in to. Profiles from v0.2 are
	// exempt, because rejecting an agent.toml that v0.2 accepted would stop the host's renewals.
	case cert.programName != "" && !program.SupportedByV02(cert.programName) && c.IsLoginListener(cert):
		return newErrorFunc("certificate.service", i)("probe", "add a second listener to OpenBao for this certificate, and set probe to its address", "probe = %q: %s", cert.Service.Probe, LoginListenerWarning)
	}
	return nil
}

// LoginListenerWarning explains why the agent should not manage the certificate of the OpenBao
// listener that hosts log in to.
const LoginListenerWarning = "hosts log in to OpenBao at the address in probe, so if OpenBao is down until this certificate expires, no host can renew"

// IsLoginListener reports whether the probe address of cert is one of the OpenBao addresses that
// this host logs in to.
func (c *Config) IsLoginListener(cert *Certificate) bool {
	probeAddress := canonicalAddress("https://" + strings.TrimPrefix(cert.Service.Probe, "proxy://"))
	return probeAddress != "" && slices.ContainsFunc(c.OpenBao.Addresses, func(address string) bool { return canonicalAddress(address) == probeAddress })
}

// canonicalAddress returns address in a canonical format for comparison, or "" if the address is
// invalid.
func canonicalAddress(address string) string {
	canonical, err := attest.Audience(address, "", "auth/tpm")
	if err != nil {
		return ""
	}
	return canonical
}

func (c *Config) tooManyCertificates() *validationError {
	return newErrorFunc("certificate", attest.MaxKeys)("", "a host can have at most 16", "too many certificates: %d", len(c.Certificates))
}
