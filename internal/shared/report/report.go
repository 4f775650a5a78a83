// SPDX-License-Identifier: Apache-2.0

package report

import (
	"crypto/sha256"
	"encoding/json/v2"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// MaxSize is the maximum size of a JSON-encoded report, in bytes.
const MaxSize = 8 << 10

// The maximum intervals between check-ins of a running omen-agent that sends reports.
const (
	CheckInInterval        = 48 * time.Minute
	SecretsCheckInInterval = 10 * time.Minute // used instead if the host has secrets
)

// Report is a host's description of its own state. It omits the DNS names and validity periods of
// certificates, which can be looked up by serial number.
type Report struct {
	Version       string        `json:"version"`                 // omen-agent version
	Document      string        `json:"join_document,omitempty"` // SHA-256 of the join document; empty after a manual setup
	Certificates  []Certificate `json:"certificates,omitempty"`
	Roots         []string      `json:"roots,omitempty"`           // SHA-256 of each root CA in the installed files
	SystemRoots   []string      `json:"system_roots,omitempty"`    // SHA-256 of each root CA added to the system trust store
	TrustsAnyName bool          `json:"trusts_any_name,omitempty"` // whether root CAs without name constraints are trusted too
	Secrets       []Secret      `json:"secrets,omitempty"`
	Quarantines   bool          `json:"quarantines,omitempty"` // whether this host quarantines others that fail attestation
	Wildcards     bool          `json:"wildcards,omitempty"`   // whether omen-agent can request wildcard names
	LoginKeys     bool          `json:"login_keys,omitempty"`  // whether omen-agent can sign with a login key
	Alarms        []Alarm       `json:"alarms,omitempty"`

	// CreatesLoginKey is true if omen-agent creates a login key by itself, and offers it at each login.
	CreatesLoginKey bool `json:"creates_login_key,omitempty"`

	// LocalRoots lists those of Roots that the host's administrator has configured, as opposed to roots from
	// OpenBao. It is nil after a manual setup. A stored report may also lack it.
	LocalRoots []string `json:"local_roots,omitzero"`

	// PackageManager is [Apt] or [NoApt]. It is empty if omen-agent is too old for attest_programs.
	PackageManager string        `json:"package_manager,omitempty"`
	Programs       ProgramsState `json:"programs,omitempty"`
	IMAGap         IMAGap        `json:"ima_gap,omitzero"` // only while a host with attest_programs measures programs

	PushAgent       bool              `json:"push_agent,omitempty"`       // whether the host is configured for Keylime's push agent
	KeylimeSettings map[string]string `json:"keylime_settings,omitempty"` // keylime:KEY=VALUE settings from the join command

	Backup *Backup `json:"backup,omitempty"`

	// These fields describe the settings from fleet.toml. They name keys, but never contain a value.
	SettingsDigest   string   `json:"settings_digest,omitempty"`
	EditedSettings   []string `json:"edited_settings,omitempty"`   // changed by hand
	UnlistedSettings []string `json:"unlisted_settings,omitempty"` // no longer in fleet.toml, but not pruned
	// Settings is nil if it does not fit the report.
	Settings []Setting `json:"settings,omitzero"`
}

// Setting names a key of agent.toml that fleet.toml can set, or a profile that the host has a file for.
type Setting struct {
	Key      string `json:"key"`
	Checksum string `json:"checksum,omitempty"` // empty unless the value came from fleet.toml
	Edited   bool   `json:"edited,omitempty"`   // whether a value from fleet.toml was changed by hand
}

// Certificate is the status of a certificate that the host is configured to have.
type Certificate struct {
	Name   string `json:"name"`             // the <name> part of the PKI role <host>.<name>
	Serial string `json:"serial,omitempty"` // empty if no certificate is installed
	State  State  `json:"state"`
	// Observed is more exact than State: in-use, not-in-use, installed, stopped, failed, restarting or
	// unknown. It is empty if nothing is installed. A stored report may also lack it.
	Observed string `json:"observed,omitempty"`
}

// State indicates whether a service is serving a certificate.
type State string

// The possible states of a certificate.
const (
	Served    State = "served"
	NotServed State = "not-served"
	// NotAsked means that no service was probed. Either this is a client certificate, or the service's
	// address is unknown.
	NotAsked State = "not-asked"
)

// Secret is the status of a secret that the host is configured to have.
type Secret struct {
	Name  string      `json:"name"`
	State SecretState `json:"state"`
	// Observed is like [Certificate.Observed], but a secret cannot be probed.
	Observed string `json:"observed,omitempty"`
	// OnlyCopyOf is set if a restore has lost the value that the host has.
	OnlyCopyOf SecretSource `json:"only_copy_of,omitempty"`
}

// SecretSource says from which of its two paths a host has a secret.
type SecretSource string

// The sources of a secret.
const (
	OwnSecret    SecretSource = "host"
	SharedSecret SecretSource = "shared"
)

// SecretState indicates whether the files of a secret exist.
type SecretState string

// The possible states of a secret.
const (
	SecretPresent SecretState = "present"
	SecretAbsent  SecretState = "absent" // the secret is missing in OpenBao, denied, or not fetched yet
	SecretFailed  SecretState = "failed" // the value is unusable; an older value may still be installed
)

// Alarm is the most urgent active alarm of a given kind.
type Alarm struct {
	Kind  string    `json:"kind"`
	Level string    `json:"level"` // "info", "warning" or "critical"
	Since time.Time `json:"since"`
}

var (
	versionPattern  = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.+~_-]{0,63}$`)
	digestPattern   = regexp.MustCompile(`^[0-9a-f]{64}$`)
	namePattern     = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)
	settingPattern  = regexp.MustCompile(`^[A-Za-z0-9:.+-]{1,253}$`)
	keyPattern      = regexp.MustCompile(`^[a-z0-9._"-]{1,128}$`)
	checksumPattern = regexp.MustCompile(`^([0-9a-f]{8})?$`)
	observedPattern = regexp.MustCompile(`^[a-z-]{0,32}$`)
	serialPattern   = regexp.MustCompile(`^([0-9a-f]{2}(:[0-9a-f]{2}){0,31})?$`)
)

// Decode parses a JSON report and validates it with [Report.Check]. It rejects unknown fields and
// reports larger than MaxSize.
func Decode(data []byte) (*Report, error) {
	if len(data) > MaxSize {
		return nil, fmt.Errorf("report is longer than %d bytes", MaxSize)
	}
	r := new(Report)
	// Do not wrap the decoder's error, because it may echo the host's input.
	if err := json.Unmarshal(data, r, json.RejectUnknownMembers(true)); err != nil {
		return nil, errors.New("report has an unknown field, or a field of the wrong type")
	}
	return r, r.Check()
}

// Check validates the format of each field. The error names the invalid field but never includes
// its value.
func (r *Report) Check() error {
	for _, field := range []struct {
		name    string
		invalid bool
	}{
		{"version", !versionPattern.MatchString(r.Version)},
		{"join_document", r.Document != "" && !digestPattern.MatchString(r.Document)},
		{"certificates", slices.ContainsFunc(r.Certificates, Certificate.invalid)},
		{"roots", slices.ContainsFunc(r.Roots, invalidDigest)},
		{"local_roots", slices.ContainsFunc(r.LocalRoots, invalidDigest)},
		{"system_roots", slices.ContainsFunc(r.SystemRoots, invalidDigest)},
		{"secrets", slices.ContainsFunc(r.Secrets, Secret.invalid)},
		{"alarms", slices.ContainsFunc(r.Alarms, Alarm.invalid)},
		{"settings_digest", r.SettingsDigest != "" && invalidDigest(r.SettingsDigest)},
		{"edited_settings", slices.ContainsFunc(r.EditedSettings, invalidKey)},
		{"unlisted_settings", slices.ContainsFunc(r.UnlistedSettings, invalidKey)},
		{"settings", slices.ContainsFunc(r.Settings, Setting.invalid)},
		{"package_manager", !observedPattern.MatchString(r.PackageManager)},
		{"programs", r.Programs.invalid()},
		{"backup", r.Backup.invalid()},
		{"ima_gap", r.IMAGap.invalid()},
		{"keylime_settings", invalidSettings(r.KeylimeSettings)},
	} {
		if field.invalid {
			return fmt.Errorf("report has an invalid value in %s", field.name)
		}
	}
	return nil
}

func (c Certificate) invalid() bool {
	return !namePattern.MatchString(c.Name) || !serialPattern.MatchString(c.Serial) || !slices.Contains([]State{Served, NotServed, NotAsked}, c.State) ||
		!observedPattern.MatchString(c.Observed)
}

func invalidSettings(settings map[string]string) bool {
	for key, value := range settings {
		if !namePattern.MatchString(key) || !settingPattern.MatchString(value) {
			return true
		}
	}
	return false
}

func (s Setting) invalid() bool { return invalidKey(s.Key) || !checksumPattern.MatchString(s.Checksum) }

func invalidKey(s string) bool { return !keyPattern.MatchString(s) }

func invalidDigest(s string) bool { return !digestPattern.MatchString(s) }

func (s Secret) invalid() bool {
	return !namePattern.MatchString(s.Name) || !slices.Contains([]SecretState{SecretPresent, SecretAbsent, SecretFailed}, s.State) ||
		!observedPattern.MatchString(s.Observed) || !slices.Contains([]SecretSource{"", OwnSecret, SharedSecret}, s.OnlyCopyOf)
}

func (a Alarm) invalid() bool {
	return !namePattern.MatchString(a.Kind) || !slices.Contains([]string{"info", "warning", "critical"}, a.Level) || a.Since.IsZero()
}

// Find returns the certificate with the given name and reports whether it exists. r may be nil.
func (r *Report) Find(name string) (Certificate, bool) {
	if r != nil {
		if i := slices.IndexFunc(r.Certificates, func(c Certificate) bool { return c.Name == name }); i >= 0 {
			return r.Certificates[i], true
		}
	}
	return Certificate{}, false
}

// Alarm returns the alarm of the given kind and reports whether it exists. r may be nil.
func (r *Report) Alarm(kind string) (Alarm, bool) {
	if r != nil {
		if i := slices.IndexFunc(r.Alarms, func(a Alarm) bool { return a.Kind == kind }); i >= 0 {
			return r.Alarms[i], true
		}
	}
	return Alarm{}, false
}

// HasPushAgent reports whether the host is configured for Keylime's push model agent. r may be nil.
func (r *Report) HasPushAgent() bool { return r != nil && r.PushAgent }

// Path returns the API path to which host writes its report, given the auth method's mount.
func Path(mount, host string) string { return mount + "/host/" + host + "/report" }

// ValidName reports whether s is allowed as the name of a certificate or secret in a report.
func ValidName(s string) bool { return namePattern.MatchString(s) }

// Digest returns the hex SHA-256 of a DER certificate, which identifies a root CA in a report.
func Digest(der []byte) string { return fmt.Sprintf("%x", sha256.Sum256(der)) }
