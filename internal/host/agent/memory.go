// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// stateFileName is the file in the state folder. Earlier releases read the Record in it.
	stateFileName = "status.json"
	// stateFileVersion changes when a key changes its meaning, not when one is added.
	stateFileVersion = 1
)

// stateFile is what the agent remembers on the disk. Its loss stops no renewal and causes none. The
// record of the TPM is not part of it: sealed keys depend on that, and package host keeps it.
type stateFile struct {
	Version int `json:"version"`
	Record
	Applied   *appliedConfig        `json:"applied,omitempty"`
	Cooldown  cooldown              `json:"cooldown,omitzero"`
	Announced []Announcement        `json:"announced,omitempty"`
	Names     map[string]roleNames  `json:"names,omitempty"` // by certificate
	Sinks     map[string]SinkStatus `json:"sinks,omitempty"` // by file
	Reported  lastReport            `json:"reported,omitzero"`

	secrets.State

	legacyFiles []string // of earlier releases, found beside it
	readErr     error    // why a state file could not be read; it must not be replaced then
}

// appliedConfig is what certificates were made from.
type appliedConfig struct {
	Configuration string `json:"configuration"`  // a fingerprint; "" if the certificates differ in it
	Part          string `json:"part,omitempty"` // then, the fingerprint of the last renewal
	AK            string `json:"ak,omitempty"`   // Name of the attestation key, hexadecimal; "" is unknown
}

// A cooldown delays the daemon's renewals after a new set was not served. Each such attempt
// restarts services twice, and the next one would most likely fail too.
type cooldown struct {
	Configuration string    `json:"configuration"` // its fingerprint; another one is not delayed
	Until         time.Time `json:"until"`
}

// Bounds of a cooldown.
const (
	minCooldown = 2 * time.Minute
	maxCooldown = time.Hour
)

// loadState reads the state files. A file that is damaged, or of a later version, counts as lost. So does
// one that cannot be read, but the result then says so in its field unreadable.
func (a *Agent) loadState() *stateFile {
	saved := new(stateFile)
	names, listErr := statedir.List(a.tpm.StateDir)
	err := statedir.ReadJSON(filepath.Join(a.tpm.StateDir, stateFileName), saved)
	if saved.Version > stateFileVersion {
		saved, err = new(stateFile), fmt.Errorf("written by a later version, in form %d", saved.Version)
	}
	errs := []error{err, listErr}
	for _, name := range names {
		if name != stateFileName && name != host.RecordName && filepath.Ext(name) == ".json" {
			errs = append(errs, saved.readLegacyFile(a.tpm.StateDir, name))
		}
	}
	if err := errors.Join(errs...); err != nil {
		a.log.Warn("cannot read the saved status", "error", err)
	}
	if i := slices.IndexFunc(errs, statedir.IsUnreadable); i >= 0 {
		saved.readErr = errs[i]
	}
	saved.Announced = slices.DeleteFunc(saved.Announced, func(announcement Announcement) bool { return a.now().After(announcement.Until) })
	return saved
}

// updateState changes the state file under a lock on the state directory, so that no process or goroutine
// undoes another's change. Readers need no lock, because the file is replaced atomically.
func (a *Agent) updateState(update func(*stateFile)) error {
	lock, err := statedir.Lock(context.Background(), a.tpm.StateDir, ".")
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }() // the lock ends with its descriptor
	saved := a.loadState()
	if saved.readErr != nil {
		return saved.readErr
	}
	update(saved)
	return saved.write(a.tpm.StateDir)
}

// updateStateOrWarn is update for changes whose loss is only worth a warning.
func (a *Agent) updateStateOrWarn(update func(*stateFile)) {
	if err := a.updateState(update); err != nil {
		a.log.Warn("cannot save the status", "error", err)
	}
}

func (f *stateFile) write(dir string) error {
	f.Version = stateFileVersion
	data, err := json.MarshalIndent(f, "", "  ")
	if err == nil {
		err = safefs.WriteFile(filepath.Join(dir, stateFileName), append(data, '\n'), 0o600)
	}
	if err != nil || len(f.legacyFiles)+len(f.Announced) == 0 {
		return err
	}
	return f.removeLegacyFiles(dir)
}

// history is what a process remembers from one look or renewal to the next.
type history struct {
	stored        appliedConfig            // of all certificates, as the disk had it last
	applied       map[string]appliedConfig // by certificate
	needsRetry    map[string]bool          // certificates that their last renewal did not install
	lastRenewed   map[Reason]time.Time     // when a certificate was last renewed for a cause
	renewBy       time.Time                // when the server wants the next login; zero if it did not say
	unservedSince map[string]time.Time     // since when no service presents a certificate
	loggedAlarms  map[alarmKey]alarm.Level // what was logged

	secretsRefetched bool // a look has logged in, since their sealed copies stayed shut
}

// setKey sets a key of a map that may be nil.
func setKey[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

// currentAppliedConfig returns this configuration, with the TPM that logged in last.
func (a *Agent) currentAppliedConfig() appliedConfig {
	return appliedConfig{Configuration: fingerprint(a.config), AK: hex.EncodeToString(host.RecordedAK(a.tpm.StateDir))}
}

// loadAppliedConfig learns from the disk what each certificate was made from. Without a record all count
// as current. A renewal by hand from another agent.toml is ignored, so that it is not undone.
func (a *Agent) loadAppliedConfig(saved *stateFile, current appliedConfig) {
	h, stored := &a.history, *cmp.Or(saved.Applied, &current)
	stored.AK = cmp.Or(stored.AK, current.AK) // the first release did not store it
	renewedManually := stored != h.stored && stored.Configuration == current.Configuration
	for _, c := range a.config.Certificates {
		if _, known := h.applied[c.Name]; !known || renewedManually {
			setKey(&h.applied, c.Name, stored)
		}
	}
	h.stored, saved.Applied = stored, &stored
}

// updateAppliedConfig notes which certificates are current now, and which were rolled back to an unknown
// configuration. It returns what all have in common, for the disk.
func (a *Agent) updateAppliedConfig(current appliedConfig, installed, rolledBack []string) *appliedConfig {
	a.loadAppliedConfig(a.loadState(), current)
	h, shared := &a.history, current
	for _, c := range a.config.Certificates {
		if slices.Contains(installed, c.Name) {
			h.applied[c.Name] = current
		} else if slices.Contains(rolledBack, c.Name) {
			h.applied[c.Name] = appliedConfig{AK: h.stored.AK}
		}
		if h.applied[c.Name].Configuration != current.Configuration {
			shared.Configuration, shared.Part = "", current.Configuration
		}
		if h.applied[c.Name].AK != current.AK {
			shared.AK = h.stored.AK
		}
	}
	return &shared
}

// fingerprintInput is the part of a configuration that a renewal depends on. A host whose stored hash of it
// differs renews and restarts its services. So names and order must stay, whatever happens to the
// types of package config. A new key needs json:",omitzero", and must be zero where it is not
// configured: then neither an upgrade nor a downgrade renews anything.
type fingerprintInput struct {
	OpenBao struct {
		Addresses                                                    []string
		CAFile, AuthPath, Role, Namespace, TLSServerName, WantedName string
	}
	TPM struct {
		Device, EK, EKCertificate, EKIntermediates, EventLog, OwnerAuthFile, EndorsementAuthFile string
	}
	Seal struct {
		Policy, Bank string
		PCRs         []int
	}
	PKI     struct{ Path, Anchor string }
	Keylime struct {
		ClientCA, ServerCA string
		Readers            []string

		Registrar, Verifier, Address, Mode string `json:",omitzero"`
	}
	Certificates []fingerprintCertificate
}

type fingerprintCertificate struct {
	Name, Profile, ForUsage, CommonName string
	DNS, IP                             []string
	URI, Key                            string
	LoadsTSS2                           bool
	TTL                                 struct{ Duration int64 }
	Path, Role, Anchor, Mode            string
	Agents                              []string
	AgentVersion                        string
	BundleFile, SPIFFEBundleFile        string
	Files                               struct {
		Folder, Certificate, Key, Combined, Leaf, Intermediates, CA, PKCS12, PasswordFile, Owner, KeyMode string
	}
	Service struct {
		Unit                      string
		Start                     []string
		User, Log, PIDFile, Probe string
		Action                    string
		Reload                    []string
		Signal, Program           string
	}
}

// fingerprint returns the SHA-256 of a configuration's fingerprintInput.
func fingerprint(c *config.Config) string {
	var m fingerprintInput
	data, err := json.Marshal(c.ForFingerprint())
	if err == nil {
		err = json.Unmarshal(data, &m)
	}
	if err == nil {
		data, err = json.Marshal([]any{m.OpenBao, m.TPM, m.Seal, m.PKI, m.Keylime, m.Certificates})
	}
	if err != nil { // impossible for values from TOML
		return "unknown"
	}
	return fmt.Sprintf("%x", sha256.Sum256(data))
}
