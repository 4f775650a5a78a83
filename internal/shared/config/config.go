// SPDX-License-Identifier: Apache-2.0

package config

import (
	"cmp"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"funlab.casa/omen/internal/shared/pkirole"
)

// DefaultPath is the default location of the agent's configuration file.
const DefaultPath = "/etc/omen-agent/agent.toml"

// Config is the content of agent.toml with defaults applied. [Load] returns a validated Config.
//
// The agent hashes parts of the configuration to decide whether it must renew. Renaming or
// reordering the exported fields of Config or of its tables can therefore make hosts renew at an
// upgrade.
//
// The comments on the tables' fields are written for users, because "make docs" copies them to the
// reference. A comment may end in "Required." or, if applyDefaults sets no fixed value, in a
// sentence that begins with "Default:".
type Config struct {
	OpenBao      OpenBao       `toml:"openbao"`
	TPM          TPM           `toml:"tpm"`
	Seal         Seal          `toml:"seal"`
	PKI          PKI           `toml:"pki"`
	Keylime      Keylime       `toml:"keylime"`
	Boot         Boot          `toml:"boot"`
	Metrics      Metrics       `toml:"metrics"`
	WorkloadAPI  WorkloadAPI   `toml:"workload_api"`
	Certificates []Certificate `toml:"certificate"`
	Sinks        []Sink        `toml:"sink"`
	Secrets      []Secret      `toml:"secret"`
	Alarm        Alarm         `toml:"alarm"`

	// Profiles holds the custom profiles from fleet.toml, keyed by name.
	Profiles map[string]Program `toml:"profile" json:"-"`

	// elsewhere is true if the configuration is for another machine, so that local files do not count.
	elsewhere bool

	trustProfile string // profile of the trust store table; see [Config.SystemTrust]

	// path and text are the location and content of agent.toml. Errors use them to report a line
	// number.
	path string
	text []byte
}

// OpenBao is the [openbao] table. It configures how to reach the server and which role to log in
// with.
type OpenBao struct {
	// Addresses lists up to 16 OpenBao nodes as `https://host[:port]`, which are tried in order.
	// Each address must be in the auth method's `audiences`. Required.
	Addresses StringList `toml:"addresses"`
	// CAFile is the absolute path of a PEM file with the CAs that verify OpenBao's TLS certificate.
	// No other CA is trusted for these connections. Required.
	CAFile string `toml:"ca_file"`
	// AuthPath is the mount of the auth method, as `auth/<mount>`.
	AuthPath string `toml:"auth_path"`
	// Role is the auth method's role with which this host logs in. `omen init` creates the role
	// `omen`. Required.
	Role string `toml:"role"`
	// Namespace is the OpenBao namespace of the auth method and the PKI mounts, such as `team` or
	// `team/a`. Default: the root namespace.
	Namespace string `toml:"namespace"`
	// TLSServerName is the name to expect in OpenBao's TLS certificate. Default: the host in each
	// address.
	TLSServerName string `toml:"tls_server_name"`
	// WantedName is a host name to suggest to the operator who approves this host. It may contain
	// `a-z`, `0-9` and `-`.
	WantedName string `toml:"wanted_name"`
}

// NoEKCertificate is the value of ek_certificate for a TPM that has no EK certificate.
const NoEKCertificate = "none"

// TPM is the [tpm] table. It selects the TPM device and its endorsement key (EK).
type TPM struct {
	// Device is the TPM to use. It is a device below `/dev`, or the socket of an emulator such as
	// swtpm, as `unix:/PATH` or `tcp:HOST:PORT`.
	Device string `toml:"device"`
	// EK is the type of the endorsement key (EK): `rsa2048`, `p256`, `p384` or `auto`. `auto` keeps
	// the type used before, or takes the first with a readable certificate.
	EK string `toml:"ek"`
	// EKCertificate is the absolute path of the EK certificate, in DER or PEM format, or `none` if
	// the TPM has no certificate. Default: read from the TPM.
	EKCertificate string `toml:"ek_certificate"`
	// EKIntermediates is the absolute path of a PEM file with up to five of the vendor's
	// intermediate CAs, starting with the issuer of the EK certificate. Omit the root.
	EKIntermediates string `toml:"ek_intermediates"`
	// EventLog is the path of the firmware's event log, of at most 1 MiB. If the file is missing or
	// empty, omen-agent logs in without it, and only a boot policy that needs the log refuses the host.
	// Use `none` to send no log.
	EventLog string `toml:"event_log"`
	// OwnerAuthFile is the absolute path of a file with the password of the TPM's owner hierarchy.
	// It is only needed to store the attestation key in the TPM.
	OwnerAuthFile string `toml:"owner_auth_file"`
	// EndorsementAuthFile is the absolute path of a file with the password of the TPM's endorsement
	// hierarchy, if that has a password.
	EndorsementAuthFile string `toml:"endorsement_auth_file"`
}

// Seal is the [seal] table. It defines the boot state in which the TPM may unseal keys.
type Seal struct {
	// Policy is `pcr` to unseal keys only while the PCRs have the same values, or `none` to unseal
	// them in any boot state, but only on this TPM.
	Policy string `toml:"policy"`
	// Bank is the PCR bank, `sha256` or `sha384`.
	Bank string `toml:"pcr_bank"`
	// PCRs lists the PCRs in ascending order. You can use 0 to 15, and 17 to 20 after a dynamic
	// launch. PCR 7 holds the Secure Boot state.
	PCRs []int `toml:"pcrs"`
}

// PKI is the [pki] table. It names the PKI mount that signs certificates, and the root that every
// chain must lead to.
type PKI struct {
	// Path is the PKI mount of the issuing CA.
	Path string `toml:"path"`
	// Anchor is the absolute path of a PEM file with the self-signed root, without intermediates.
	// It may hold up to four roots during a CA rotation. Required.
	Anchor string `toml:"anchor"`
}

// Certificate is a [[certificate]] table. It describes one certificate that the agent installs and
// renews.
type Certificate struct {
	// Name is a unique name made of `a-z`, `0-9` and `-`. It also names the files `<name>.crt` and
	// `<name>.key`. `ca`, `clients-ca` and `root` are reserved. Required.
	Name string `toml:"name"`
	// Profile is the profile of the service, such as `nginx` or `keylime-verifier`, or `general` to
	// describe the service in this file. Required.
	Profile string `toml:"profile"`
	// ForUsage is `server`, `client` or `both`. Profile `general` requires this key, and Keylime's
	// profiles do not accept it. Default: set by the profile.
	ForUsage string `toml:"usage"`
	// CommonName is a host name of up to 64 characters, without a wildcard, which also becomes a
	// DNS name. `general`, `dns` and `ip` require it. Default: from the PKI role.
	CommonName string `toml:"common_name"`
	// DNS lists up to 32 more DNS names, without wildcards.
	DNS StringList `toml:"dns"`
	// IP lists up to 32 IP addresses of this host.
	IP IPAddresses `toml:"ip"`
	// URI is a SPIFFE ID with a path, such as `spiffe://example.test/web`. It makes the certificate
	// an X.509-SVID. The PKI role must allow the ID.
	URI string `toml:"uri"`
	// Key is where the private key is stored: `sealed` (in memory, with a TPM-sealed copy on disk),
	// `tpm`, `file`, or `auto` for the strongest option that works.
	Key string `toml:"key"`
	// LoadsTSS2 declares that the service can load TSS2 keys, which stay in the TPM. `key = "tpm"`
	// requires it, and `auto` considers it. Not for `keylime-agent`.
	LoadsTSS2 bool `toml:"loads_tss2"`
	// TTL is the lifetime to request, from `5m` to `90d`. The PKI role limits it. If you omit this
	// key, `ttl` in fleet.toml replaces the default.
	TTL Duration `toml:"ttl"`
	// Path is the PKI mount that issues this certificate. Default: `[pki] path`.
	Path string `toml:"path"`
	// Role is the PKI role that signs this certificate. If the names come from the PKI role, the
	// default is `<host>.<profile>` instead. Default: `<host>.<usage>`.
	Role string `toml:"role"`
	// Anchor is the PEM file with the roots for this certificate's chain. Default: `[pki] anchor`.
	Anchor string `toml:"anchor"`
	// Mode has no effect, and is only accepted for Keylime's profiles. With both `drop-in` and
	// `edit`, omen-agent writes Keylime's settings to a drop-in file.
	Mode string `toml:"mode"`
	// Agents lists the UUIDs of Keylime agents whose attestation `omen-agent verify` checks. Only
	// for profile `keylime-tenant`.
	Agents StringList `toml:"agents"`
	// AgentVersion is the version of rust-keylime, such as `"0.2.10"`, if omen-agent cannot detect
	// it. Only for profile `keylime-agent`. Default: `[keylime] agent_version`.
	AgentVersion string `toml:"agent_version"`
	// BundleFile is an absolute path at which omen-agent publishes this certificate's intermediates
	// and roots, in PEM format.
	BundleFile string `toml:"bundle_file"`
	// SPIFFEBundleFile is an absolute path at which omen-agent publishes the roots as a SPIFFE
	// bundle (JWKS). It requires `uri`, which gives the trust domain.
	SPIFFEBundleFile string  `toml:"spiffe_bundle_file"`
	Files            Files   `toml:"files"` // "general" profile only
	Service          Service `toml:"service"`

	programName   string   // original profile, such as "nginx", if expanded to General
	program       *Program // definition of the profile named by programName
	profileErr    error    // why the profile could not be expanded
	namesFromRole bool     // see [Certificate.NamesFromRole]

	elsewhere   bool   // see [Config]
	profileUnit string // see [Certificate.BootUnit]
	ttlFromRole bool   // see [Certificate.TTLFromRole]
}

// Service is a [certificate.service] table. It describes the service that reads the certificate,
// and supplies details that the profile cannot discover.
type Service struct {
	// Unit is the systemd service to reload or restart, with or without `.service`. The unit must
	// exist. Default: set by the profile.
	Unit string `toml:"unit"`
	// Start is the command that starts the service without systemd, as a full path followed by
	// arguments. It is not used while the profile's unit is enabled or running, and cannot be
	// combined with `unit`.
	Start []string `toml:"start"`
	// User is the `user` or `user:group` that runs `start` and owns the key. For `keylime-tenant`,
	// it only owns the key. Default: detected.
	User string `toml:"user"`
	// Log is the absolute path, without symlinks, of a file to which the output of `start` is
	// appended. By default, the output is discarded.
	Log string `toml:"log"`
	// PIDFile is the absolute path, below `/run`, of the file with the service's process ID.
	// `start` and `signal` require it.
	PIDFile string `toml:"pid_file"`
	// Probe is the `host:port` at which omen-agent checks which certificate the service presents.
	// Without it, omen-agent only checks that the process runs. Default: set by the profile.
	Probe string `toml:"probe"`
	// Action is the action after omen-agent installs a certificate: `restart`, `reload` or
	// `none`. Not for Keylime's profiles. Default: depends on the other keys.
	Action string `toml:"action"`
	// Reload is the command that reloads the service, as a full path followed by arguments. It gets
	// `OMEN_CERTIFICATE`, `OMEN_DIRECTORY`, `OMEN_CERT_FILE`, `OMEN_KEY_FILE` and `OMEN_CA_FILE`. Not for
	// Keylime's profiles.
	Reload []string `toml:"reload"`
	// Signal is `HUP`, `USR1` or `USR2`, which omen-agent sends to the process in `pid_file`. It
	// cannot be combined with `unit`, `reload` or Keylime's profiles.
	Signal string `toml:"signal"`
	// Program is the base name of the executable of the process in `pid_file`. `signal` requires it
	// unless `start` is set. Not for Keylime's profiles.
	Program string `toml:"program"`
}

// Boot is the [boot] table. It limits how long services wait for certificates at boot.
type Boot struct {
	// Hold is the longest time that services wait at boot for valid certificates, at most `8m`.
	// With `0s`, they never wait.
	Hold *Duration `toml:"hold"`
}

// The default and maximum values of [Boot.Hold].
const (
	defaultBootHold = 90 * time.Second
	maxBootHold     = 8 * time.Minute // must stay below TimeoutStartSec= of omen-agent.service
)

// DefaultClientPath is the default PKI mount for Keylime's client certificates.
const DefaultClientPath = "pki_keylime_clients"

// Keylime is the [keylime] table, which holds the host-wide Keylime settings. These include the CAs
// that Keylime's services trust in addition to the CAs of this host's certificates. A join command
// copies the last five settings from fleet.toml. See [Keylime.Attestation].
type Keylime struct {
	// ClientCA is a PEM file with one to four self-signed roots that verify Keylime's clients. Set
	// it on every host that runs a Keylime service.
	ClientCA string `toml:"client_ca"`
	// ServerCA is a PEM file with one to four self-signed roots, and their intermediates, that
	// verify Keylime's servers. Without it, a host that has only a tenant's certificate from
	// `client_path` uses the CAs of the mount in `[pki]`.
	ServerCA string `toml:"server_ca"`
	// Readers lists up to 32 units (`backup.timer`) and cron files (`/etc/cron.d/check`) that only
	// read the certificates. `status` and `doctor` do not report them as competing renewal jobs.
	Readers StringList `toml:"readers"`
	// ClientPath is the PKI mount from which a host without a client certificate learns the
	// successor of the roots in `client_ca`. The mount need not exist.
	ClientPath string `toml:"client_path"`
	// Quarantine makes this host quarantine other hosts that fail Keylime's attestation. It
	// requires profile `keylime-tenant`, and the capability `update` on `auth/tpm/quarantine`.
	Quarantine bool `toml:"quarantine"`
	// PollInterval sets how often a host with profile `keylime-tenant` polls the verifier, from `1s`
	// to `10m`.
	PollInterval *Duration `toml:"poll_interval"`

	// Registrar is the IP address or DNS name of the fleet's registrar.
	Registrar string `toml:"registrar"`
	// Verifier is the IP address or DNS name of the fleet's verifier.
	Verifier string `toml:"verifier"`
	// Address is the IP address or DNS name at which the verifier reaches this host's Keylime agent
	// in pull mode.
	Address string `toml:"address"`
	// Mode is the mode of the verifier on this host, `pull` or `push`.
	Mode string `toml:"mode"`
	// AgentVersion is the version of a Keylime agent that was not installed from a package, such as
	// `"0.2.10"`.
	AgentVersion string `toml:"agent_version"`
}

// applyDefaults normalizes the configuration, expands program profiles, and sets the default value
// of every omitted key.
func (c *Config) applyDefaults() {
	c.normalize()
	setDefault(&c.OpenBao.AuthPath, "auth/tpm")
	setDefault(&c.TPM.Device, "/dev/tpmrm0")
	setDefault(&c.TPM.EK, "auto")
	setDefault(&c.TPM.EventLog, "/sys/kernel/security/tpm0/binary_bios_measurements")
	setDefault(&c.Seal.Policy, "pcr")
	if c.Seal.Policy == "pcr" {
		setDefault(&c.Seal.Bank, "sha256")
		if c.Seal.PCRs == nil {
			c.Seal.PCRs = []int{7}
		}
	}
	setDefault(&c.Keylime.PollInterval, &Duration{defaultPollInterval})
	setDefault(&c.Boot.Hold, &Duration{defaultBootHold})
	if c.WorkloadAPI.Enabled() {
		setDefault(&c.WorkloadAPI.Socket, defaultSocket)
	}
	setDefault(&c.PKI.Path, "pki_int")
	setDefault(&c.Keylime.ClientPath, DefaultClientPath)
	for i := range c.Secrets {
		c.Secrets[i].applyDefaults()
	}
	for i := range c.Certificates {
		cert := &c.Certificates[i]
		cert.elsewhere = c.elsewhere
		cert.expandProfile(c)
		cert.detectNamesFromRole()
		setDefault(&cert.Anchor, c.PKI.Anchor)
		if cert.Profile == General {
			cert.applyGeneralDefaults()
		} else {
			setDefault(&cert.Mode, "drop-in")
		}
		if cert.Usage() == UsageRoot {
			continue // this table installs only a root CA, so nothing is issued
		}
		setDefault(&cert.Path, c.PKI.Path)
		setDefault(&cert.Key, "sealed")
		cert.ttlFromRole = cert.TTL.Duration == 0
		setDefault(&cert.TTL.Duration, pkirole.DefaultTTL)
	}
}

func setDefault[T comparable](field *T, value T) { *field = cmp.Or(*field, value) }

// normalize converts values that can be written in several ways to their canonical format.
func (c *Config) normalize() {
	normalizeHost(&c.OpenBao.WantedName)
	c.Metrics.Listen = strings.Replace(c.Metrics.Listen, "localhost:", "127.0.0.1:", 1)
	normalizePath(&c.Metrics.Textfile)
	normalizeMount(&c.PKI.Path)
	normalizeMount(&c.Keylime.ClientPath)
	normalizeHost(&c.Keylime.Registrar)
	normalizeHost(&c.Keylime.Verifier)
	normalizeHost(&c.Keylime.Address)
	for i := range c.Certificates {
		c.Certificates[i].normalize()
	}
}

func (c *Certificate) normalize() {
	normalizeHost(&c.CommonName)
	for i := range c.DNS {
		normalizeHost(&c.DNS[i])
	}
	normalizeMount(&c.Path)
	normalizePath(&c.Files.Folder)
	normalizePath(&c.Files.Directory)
	setDefault(&c.Files.Folder, c.Files.Directory) // all other code reads Folder
	normalizeUser(&c.Files.Owner)
	normalizeUser(&c.Service.User)
	normalizeUnit(&c.Service.Unit)
	c.Service.Signal = strings.TrimPrefix(strings.ToUpper(c.Service.Signal), "SIG")
	if len(c.Files.KeyMode) == 3 {
		c.Files.KeyMode = "0" + c.Files.KeyMode
	}
}

// unitSuffixes lists the suffixes of all systemd unit types (see systemd.unit(5)).
var unitSuffixes = []string{".service", ".socket", ".device", ".mount", ".automount", ".swap", ".target", ".path", ".timer", ".slice", ".scope"}

// normalizeUnit appends ".service" to a unit name without a type suffix, as systemctl does.
func normalizeUnit(name *string) {
	if *name != "" && !slices.Contains(unitSuffixes, filepath.Ext(*name)) {
		*name += ".service"
	}
}

// normalizeHost converts a host name to lower case and removes a trailing dot.
func normalizeHost(name *string) { *name = strings.ToLower(strings.TrimSuffix(*name, ".")) }

var repeatedSlashes = regexp.MustCompile(`//+`)

// normalizePath removes repeated and trailing slashes.
func normalizePath(path *string) {
	*path = repeatedSlashes.ReplaceAllString(*path, "/")
	if len(*path) > 1 {
		*path = strings.TrimSuffix(*path, "/")
	}
}

// normalizeMount trims slashes from a mount path, such as the trailing slash that "bao secrets
// list" prints.
func normalizeMount(path *string) { *path = strings.Trim(*path, "/") }

// normalizeUser converts "user:" to "user". As with chown, both mean the user's primary group.
func normalizeUser(spec *string) { *spec = strings.TrimSuffix(*spec, ":") }
