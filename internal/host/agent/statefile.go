// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"cmp"
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"time"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/statedir"
	"funlab.casa/omen/internal/shared/alarm"
	"funlab.casa/omen/internal/shared/savedpaths"
	"funlab.casa/omen/internal/util/safefs"
)

const (
	// stateFileName is the name of the state file in the state directory.
	stateFileName = savedpaths.AgentStatusName
	// stateFileVersion increases when a JSON key changes its meaning, but not when a key is added.
	stateFileVersion = 1
)

// stateFile is the content of status.json. Losing this file neither prevents nor causes a renewal.
// The TPM record, on which sealed keys depend, is stored separately by package host.
type stateFile struct {
	Version int `json:"version"`
	Record
	Applied   *appliedConfig        `json:"applied,omitempty"`
	Cooldown  cooldown              `json:"cooldown,omitzero"`
	Announced []Announcement        `json:"announced,omitempty"`
	Names     map[string]roleNames  `json:"names,omitempty"` // keyed by certificate name
	Sinks     map[string]SinkStatus `json:"sinks,omitempty"` // keyed by the path of the token file
	Reported  lastReport            `json:"reported,omitzero"`

	// IssuedFor holds the [SetFingerprint] that each certificate was issued for, keyed by its name. It
	// tells which certificates a changed configuration leaves untouched.
	IssuedFor map[string]string `json:"issued_for,omitempty"`
	// FailedCertificates names the certificates that Failure is about, unless it is about the whole host.
	FailedCertificates []string `json:"failed_certificates,omitempty"`

	// Outdated holds the unlisted services that have kept an outdated certificate, keyed by profile.
	Outdated map[string]outdatedRecord `json:"outdated,omitempty"`
	// NotOutdated holds the unlisted services that a probe has found not to be outdated, keyed by profile.
	// The values are the serials of the certificates that were installed at that time.
	NotOutdated map[string][]string `json:"not_outdated,omitempty"`

	// These fields hold what only some commands observe, so that all commands can show it.
	TPM            tpmHealth      `json:"tpm,omitzero"`
	CheckInFailure checkInFailure `json:"check_in_failure,omitzero"`
	Revoked        []string       `json:"revoked,omitempty"`      // serial numbers
	LoginKey       string         `json:"login_key,omitempty"`    // loginkey.Required, loginKeyAbsent or ""
	PackageList    string         `json:"package_list,omitempty"` // digest of the list that OpenBao has, or keylimestate.NoList
	Outputs        Outputs        `json:"outputs,omitzero"`

	secrets.State
	programsRecord

	legacyFiles []string // state files of earlier releases that were found and read
	readErr     error    // set if a state file could not be read, which blocks updates
}

type tpmHealth struct {
	LockedOut bool   `json:"locked_out,omitempty"`
	Fault     string `json:"fault,omitempty"` // why the next renewal would fail
}

// A checkInFailure describes the failed logins of check-ins since the last successful login.
type checkInFailure struct {
	Since   time.Time `json:"since"`
	Message string    `json:"message"`
	Hint    string    `json:"hint,omitempty"`
}

// appliedConfig identifies the configuration and the TPM that certificates were issued for.
type appliedConfig struct {
	Configuration        string `json:"configuration"`  // configuration fingerprint; "" if it differs between certificates
	PartialConfiguration string `json:"part,omitempty"` // fingerprint at the last renewal; set only if Configuration is ""
	AK                   string `json:"ak,omitempty"`   // hex-encoded name of the AK; "" if unknown
}

// A cooldown delays the daemon's renewals after a service has failed to present its new
// certificate. Each failed attempt restarts services twice, and the next attempt would most likely
// fail too.
type cooldown struct {
	Configuration string    `json:"configuration"` // fingerprint of the configuration that the cooldown applies to
	Until         time.Time `json:"until"`
}

// Limits on the duration of a cooldown.
const (
	minCooldown = 2 * time.Minute
	maxCooldown = time.Hour
)

// loadState reads status.json and any state files of earlier releases. It ignores a file that is
// corrupt or was written by a later version. It also ignores a file that cannot be read, but then
// sets readErr in the result.
func (a *Agent) loadState() *stateFile {
	saved := new(stateFile)
	names, listErr := statedir.List(a.tpm.StateDir)
	err := statedir.ReadJSON(filepath.Join(a.tpm.StateDir, stateFileName), saved)
	if saved.Version > stateFileVersion {
		err = fmt.Errorf("written by a later version of omen-agent (format %d)", saved.Version)
		saved = new(stateFile)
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

// updateState changes the state file while holding a lock on the state directory, so that no
// process or goroutine undoes another's change. Readers need no lock, because the file is replaced
// atomically.
func (a *Agent) updateState(update func(*stateFile)) error {
	lock, err := statedir.Lock(context.Background(), a.tpm.StateDir, ".")
	if err != nil {
		return err
	}
	defer func() { _ = lock.Close() }() // closing the descriptor releases the lock
	saved := a.loadState()
	if saved.readErr != nil {
		return saved.readErr
	}
	update(saved)
	return saved.write(a.tpm.StateDir)
}

// updateStateOrWarn is like updateState, but logs a failure instead of returning it.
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

// history holds the in-memory state that a process keeps between reconcile passes and renewals.
type history struct {
	storedConfig      appliedConfig            // appliedConfig last read from the state file; covers all certificates
	appliedConfigs    map[string]appliedConfig // keyed by certificate name
	needsRetry        map[string]bool          // certificates that the last renewal failed to install
	lastRenewed       map[Reason]time.Time     // time of the last renewal for each certificate and cause
	renewBy           time.Time                // OpenBao's deadline for the next login; zero if there is no deadline
	storedRenewBy     time.Time                // that deadline as last read from the state file
	probeFailingSince map[string]time.Time     // time of the first failed probe, keyed by certificate name
	loggedAlarms      map[alarmKey]alarm.Level // level at which each active alarm was logged

	secretsRefetched bool // whether this process has already refetched secrets that it could not unseal
}

// setMapEntry sets a key in a map, and allocates the map first if it is nil.
func setMapEntry[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}

// currentAppliedConfig returns this configuration's fingerprint, and the AK of the TPM that logged
// in last.
func (a *Agent) currentAppliedConfig() appliedConfig {
	return appliedConfig{Configuration: fingerprint(a.config), AK: hex.EncodeToString(host.RecordedAK(a.tpm.StateDir))}
}

// loadAppliedConfig updates the history with the configuration that each certificate was issued
// for, according to the state file. If the file does not record one, all certificates count as
// current.
//
// A manual renewal with a different agent.toml does not change existing history entries. Otherwise
// the daemon would undo that renewal.
func (a *Agent) loadAppliedConfig(saved *stateFile, current appliedConfig) {
	h := &a.history
	stored := *cmp.Or(saved.Applied, &current)
	stored.AK = cmp.Or(stored.AK, current.AK) // v0.1 did not store the AK
	wanted := a.setFingerprints()
	if stored.Configuration == current.Configuration {
		saved.IssuedFor = wanted
	}
	renewedManually := stored != h.storedConfig && stored.Configuration == current.Configuration
	for _, c := range a.config.Certificates {
		applied, isKnown := h.appliedConfigs[c.Name]
		if !isKnown || renewedManually {
			applied = stored
		}
		if saved.IssuedFor[c.Name] == wanted[c.Name] {
			applied.Configuration = current.Configuration
		}
		setMapEntry(&h.appliedConfigs, c.Name, applied)
	}
	h.storedConfig = stored
	saved.Applied = &stored
}

// updateAppliedConfig records that the installed certificates match current, and that the
// configuration of the rolled-back certificates is unknown. It returns one appliedConfig for the
// state file that summarizes all certificates.
func (a *Agent) updateAppliedConfig(current appliedConfig, installed, rolledBack []string) *appliedConfig {
	a.loadAppliedConfig(a.loadState(), current)
	h := &a.history
	summary := current
	for _, c := range a.config.Certificates {
		if slices.Contains(installed, c.Name) {
			h.appliedConfigs[c.Name] = current
		} else if slices.Contains(rolledBack, c.Name) {
			h.appliedConfigs[c.Name] = appliedConfig{AK: h.storedConfig.AK}
		}
		if h.appliedConfigs[c.Name].Configuration != current.Configuration {
			summary.Configuration = ""
			summary.PartialConfiguration = current.Configuration
		}
		if h.appliedConfigs[c.Name].AK != current.AK {
			summary.AK = h.storedConfig.AK
		}
	}
	return &summary
}

// saveFingerprints records which configuration the renewal's certificates were issued for.
func (r *renewal) saveFingerprints(saved *stateFile) {
	fingerprints := r.agent.setFingerprints()
	for _, name := range r.installed {
		setMapEntry(&saved.IssuedFor, name, fingerprints[name])
	}
	for _, name := range r.rolledBack {
		delete(saved.IssuedFor, name)
	}
}

// recordAppliedConfig records that this configuration is in effect, although nothing was renewed for it.
func (a *Agent) recordAppliedConfig() {
	a.updateStateOrWarn(func(saved *stateFile) {
		current := a.currentAppliedConfig()
		a.loadAppliedConfig(saved, current)
		saved.Applied = a.updateAppliedConfig(current, nil, nil)
	})
}
