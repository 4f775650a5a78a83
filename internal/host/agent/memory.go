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
	// memoryName is the file in the state folder. Earlier releases read the Record in it.
	memoryName = "status.json"
	// memoryVersion changes when a key changes its meaning, not when one is added.
	memoryVersion = 1
)

// memory is what the agent remembers on the disk. Its loss stops no renewal and causes none. The
// record of the TPM is not part of it: sealed keys depend on that, and package host keeps it.
type memory struct {
	Version int `json:"version"`
	Record
	Applied   *basis                `json:"applied,omitempty"`
	Cooldown  cooldown              `json:"cooldown,omitzero"`
	Announced []Announcement        `json:"announced,omitempty"`
	Names     map[string]roleNames  `json:"names,omitempty"` // by certificate
	Sinks     map[string]SinkStatus `json:"sinks,omitempty"` // by file
	Reported  reported              `json:"reported,omitzero"`

	secrets.State

	oldFiles   []string // of earlier releases, found beside it
	unreadable error    // why a state file could not be read; it must not be replaced then
}

// basis is what certificates were made from.
type basis struct {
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

// recall reads the state files. A file that is damaged, or of a later version, counts as lost. So does
// one that cannot be read, but the result then says so in its field unreadable.
func (a *Agent) recall() *memory {
	m := new(memory)
	names, listErr := statedir.List(a.tpm.StateDir)
	err := statedir.ReadJSON(filepath.Join(a.tpm.StateDir, memoryName), m)
	if m.Version > memoryVersion {
		m, err = new(memory), fmt.Errorf("written by a later version, in form %d", m.Version)
	}
	errs := []error{err, listErr}
	for _, name := range names {
		if name != memoryName && name != host.RecordName && filepath.Ext(name) == ".json" {
			errs = append(errs, m.readOld(a.tpm.StateDir, name))
		}
	}
	if err := errors.Join(errs...); err != nil {
		a.log.Warn("cannot read the saved status", "error", err)
	}
	if i := slices.IndexFunc(errs, statedir.IsUnreadable); i >= 0 {
		m.unreadable = errs[i]
	}
	m.Announced = slices.DeleteFunc(m.Announced, func(one Announcement) bool { return a.now().After(one.Until) })
	return m
}

// update changes the state file under a lock on the state directory, so that no process or goroutine
// undoes another's change. Readers need no lock, because the file is replaced atomically.
func (a *Agent) update(change func(*memory)) error {
	lock, err := statedir.Lock(context.Background(), a.tpm.StateDir, ".")
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }() // the lock ends with its descriptor
	m := a.recall()
	if m.unreadable != nil {
		return m.unreadable
	}
	change(m)
	return m.write(a.tpm.StateDir)
}

// remember is update for changes whose loss is only worth a warning.
func (a *Agent) remember(change func(*memory)) {
	if err := a.update(change); err != nil {
		a.log.Warn("cannot save the status", "error", err)
	}
}

func (m *memory) write(folder string) error {
	m.Version = memoryVersion
	text, err := json.MarshalIndent(m, "", "  ")
	if err == nil {
		err = safefs.WriteFile(filepath.Join(folder, memoryName), append(text, '\n'), 0o600)
	}
	if err != nil || len(m.oldFiles)+len(m.Announced) == 0 {
		return err
	}
	return m.replaceOld(folder)
}

// history is what a process remembers from one look or renewal to the next.
type history struct {
	stored   basis                    // of all certificates, as the disk had it last
	basis    map[string]basis         // by certificate
	leftOut  map[string]bool          // certificates that their last renewal did not install
	renewed  map[Reason]time.Time     // when a certificate was last renewed for a cause
	renewBy  time.Time                // when the server wants the next login; zero if it did not say
	unserved map[string]time.Time     // since when no service presents a certificate
	alarmed  map[alarmKey]alarm.Level // what was logged

	askedForSecrets bool // a look has logged in, since their sealed copies stayed shut
}

// put sets a key of a map that may be nil.
func put[K comparable, V any](in *map[K]V, key K, value V) {
	if *in == nil {
		*in = map[K]V{}
	}
	(*in)[key] = value
}

// currentBasis returns this configuration, with the TPM that logged in last.
func (a *Agent) currentBasis() basis {
	return basis{Configuration: fingerprint(a.config), AK: hex.EncodeToString(host.RecordedAK(a.tpm.StateDir))}
}

// loadBasis learns from the disk what each certificate was made from. Without a record all count
// as current. A renewal by hand from another agent.toml is ignored, so that it is not undone.
func (a *Agent) loadBasis(m *memory, current basis) {
	h, stored := &a.history, *cmp.Or(m.Applied, &current)
	stored.AK = cmp.Or(stored.AK, current.AK) // the first release did not store it
	byHand := stored != h.stored && stored.Configuration == current.Configuration
	for _, c := range a.config.Certificates {
		if _, known := h.basis[c.Name]; !known || byHand {
			put(&h.basis, c.Name, stored)
		}
	}
	h.stored, m.Applied = stored, &stored
}

// changeBasis notes which certificates are current now, and which were rolled back to an unknown
// configuration. It returns what all have in common, for the disk.
func (a *Agent) changeBasis(current basis, done, undone []string) *basis {
	a.loadBasis(a.recall(), current)
	h, common := &a.history, current
	for _, c := range a.config.Certificates {
		if slices.Contains(done, c.Name) {
			h.basis[c.Name] = current
		} else if slices.Contains(undone, c.Name) {
			h.basis[c.Name] = basis{AK: h.stored.AK}
		}
		if h.basis[c.Name].Configuration != current.Configuration {
			common.Configuration, common.Part = "", current.Configuration
		}
		if h.basis[c.Name].AK != current.AK {
			common.AK = h.stored.AK
		}
	}
	return &common
}

// madeFrom is the part of a configuration that a renewal depends on. A host whose stored hash of it
// differs renews and restarts its services. So names and order must stay, whatever happens to the
// types of package config. A new key needs json:",omitzero", and must be zero where it is not
// configured: then neither an upgrade nor a downgrade renews anything.
type madeFrom struct {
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
	Certificates []madeCertificate
}

type madeCertificate struct {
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

// fingerprint returns the SHA-256 of a configuration's madeFrom.
func fingerprint(c *config.Config) string {
	var m madeFrom
	text, err := json.Marshal(c.ForFingerprint())
	if err == nil {
		err = json.Unmarshal(text, &m)
	}
	if err == nil {
		text, err = json.Marshal([]any{m.OpenBao, m.TPM, m.Seal, m.PKI, m.Keylime, m.Certificates})
	}
	if err != nil { // impossible for values from TOML
		return "unknown"
	}
	return fmt.Sprintf("%x", sha256.Sum256(text))
}
