// SPDX-License-Identifier: Apache-2.0

package report

import (
	"bytes"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"time"
)

// MaxSize is the longest report, in bytes of JSON.
const MaxSize = 8 << 10

// The longest time between two check-ins of a running omen-agent that sends reports.
const (
	CheckInInterval        = 48 * time.Minute
	SecretsCheckInInterval = 10 * time.Minute // of a host with secrets
)

// Report has no names and no dates of certificates: the serial number leads to them.
type Report struct {
	Version       string        `json:"version"`                 // of omen-agent
	Document      string        `json:"join_document,omitempty"` // its SHA-256; "" if the host was set up by hand
	Certificates  []Certificate `json:"certificates,omitempty"`
	Roots         []string      `json:"roots,omitempty"`           // SHA-256 of each root that the installed files trust
	SystemRoots   []string      `json:"system_roots,omitempty"`    // SHA-256 of each root that was added to the system's trust store
	TrustsAnyName bool          `json:"trusts_any_name,omitempty"` // that store also takes roots without name limits
	Secrets       []Secret      `json:"secrets,omitempty"`
	Quarantines   bool          `json:"quarantines,omitempty"` // it quarantines the hosts that Keylime fails
	Alarms        []Alarm       `json:"alarms,omitempty"`

	PushAgent       bool              `json:"push_agent,omitempty"`       // it is configured for Keylime's push model agent
	KeylimeSettings map[string]string `json:"keylime_settings,omitempty"` // the keylime:KEY=VALUE settings of its join command
}

// Certificate is one that the host is configured to have.
type Certificate struct {
	Name   string `json:"name"`             // as in its PKI role, <host>.<name>
	Serial string `json:"serial,omitempty"` // of the installed one; "" if there is none
	State  State  `json:"state"`
}

// State says whether a service presents a certificate.
type State string

// The states of a certificate.
const (
	Served    State = "served"
	NotServed State = "not-served"
	NotAsked  State = "not-asked" // it is a client's, no address is known, or its service was stopped
)

// Secret is one that the host is configured to have.
type Secret struct {
	Name  string      `json:"name"`
	State SecretState `json:"state"`
}

// SecretState says whether the files of a secret are there.
type SecretState string

// The states of a secret.
const (
	SecretPresent SecretState = "present"
	SecretAbsent  SecretState = "absent" // OpenBao has no value, denies it, or was not asked yet
	SecretFailed  SecretState = "failed" // the value cannot be used; an earlier one may be there
)

// Alarm is the most urgent alarm of one kind.
type Alarm struct {
	Kind  string    `json:"kind"`
	Level string    `json:"level"` // info, warning or critical
	Since time.Time `json:"since"`
}

var (
	versionPattern = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.+~_-]{0,63}$`)
	digestPattern  = regexp.MustCompile(`^[0-9a-f]{64}$`)
	namePattern    = regexp.MustCompile(`^[a-z0-9][a-z0-9._-]{0,63}$`)
	settingPattern = regexp.MustCompile(`^[A-Za-z0-9:.+-]{1,253}$`)
	serialPattern  = regexp.MustCompile(`^([0-9a-f]{2}(:[0-9a-f]{2}){0,31})?$`)
)

// Decode reads and checks a report. It refuses fields that it does not know.
func Decode(data []byte) (*Report, error) {
	if len(data) > MaxSize {
		return nil, fmt.Errorf("report is longer than %d bytes", MaxSize)
	}
	r, decoder := new(Report), json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	if decoder.Decode(r) != nil || !json.Valid(data) { // the error would quote the host
		return nil, errors.New("report has an unknown field, or one of another type")
	}
	return r, r.Check()
}

// Check holds each field against its pattern. Its error names the field, and never quotes it.
func (r *Report) Check() error {
	for _, field := range []struct {
		name    string
		invalid bool
	}{
		{"version", !versionPattern.MatchString(r.Version)},
		{"join_document", r.Document != "" && !digestPattern.MatchString(r.Document)},
		{"certificates", slices.ContainsFunc(r.Certificates, Certificate.invalid)},
		{"roots", slices.ContainsFunc(r.Roots, invalidDigest)},
		{"system_roots", slices.ContainsFunc(r.SystemRoots, invalidDigest)},
		{"secrets", slices.ContainsFunc(r.Secrets, Secret.invalid)},
		{"alarms", slices.ContainsFunc(r.Alarms, Alarm.invalid)},
		{"keylime_settings", invalidSettings(r.KeylimeSettings)},
	} {
		if field.invalid {
			return fmt.Errorf("report has an invalid value in %s", field.name)
		}
	}
	return nil
}

func (c Certificate) invalid() bool {
	return !namePattern.MatchString(c.Name) || !serialPattern.MatchString(c.Serial) || !slices.Contains([]State{Served, NotServed, NotAsked}, c.State)
}

func invalidSettings(settings map[string]string) bool {
	for key, value := range settings {
		if !namePattern.MatchString(key) || !settingPattern.MatchString(value) {
			return true
		}
	}
	return false
}

func invalidDigest(s string) bool { return !digestPattern.MatchString(s) }

func (s Secret) invalid() bool {
	return !namePattern.MatchString(s.Name) || !slices.Contains([]SecretState{SecretPresent, SecretAbsent, SecretFailed}, s.State)
}

func (a Alarm) invalid() bool {
	// The JSON decoder accepts times that the encoder refuses, such as those with the zone +24:00.
	_, err := a.Since.MarshalJSON()
	return !namePattern.MatchString(a.Kind) || !slices.Contains([]string{"info", "warning", "critical"}, a.Level) || a.Since.IsZero() || err != nil
}

// Find returns the certificate of that name. The report may be nil.
func (r *Report) Find(name string) (Certificate, bool) {
	if r != nil {
		if i := slices.IndexFunc(r.Certificates, func(c Certificate) bool { return c.Name == name }); i >= 0 {
			return r.Certificates[i], true
		}
	}
	return Certificate{}, false
}

// Alarm returns the alarm of that kind. The report may be nil.
func (r *Report) Alarm(kind string) (Alarm, bool) {
	if r != nil {
		if i := slices.IndexFunc(r.Alarms, func(a Alarm) bool { return a.Kind == kind }); i >= 0 {
			return r.Alarms[i], true
		}
	}
	return Alarm{}, false
}

// HasPushAgent reports whether the host is configured for Keylime's push model agent. The report may be nil.
func (r *Report) HasPushAgent() bool { return r != nil && r.PushAgent }

// Path returns where a host writes its report, below the mount of the auth method.
func Path(mount, host string) string { return mount + "/host/" + host + "/report" }

// ValidName reports that a certificate or a secret of that name can be reported.
func ValidName(s string) bool { return namePattern.MatchString(s) }

// Digest returns the name that a root has in a report: the SHA-256 of its DER.
func Digest(der []byte) string { return fmt.Sprintf("%x", sha256.Sum256(der)) }
