// SPDX-License-Identifier: Apache-2.0

package agent

import (
	"log/slog"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"funlab.casa/omen/attest/host"
	"funlab.casa/omen/install"
	"funlab.casa/omen/internal/host/bao"
	"funlab.casa/omen/internal/host/config"
	"funlab.casa/omen/internal/host/secrets"
	"funlab.casa/omen/internal/host/trust"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/safefs"
)

// maxConfigFileSize bounds the small files that the configuration names, in bytes.
const maxConfigFileSize = 64 << 10

// Agent does the job of one host. One goroutine looks and renews. Others may log in, check
// in, fill sinks and serve the Workload API meanwhile.
type Agent struct {
	Version  string                         // of the program; without one the host sends no reports
	Observer Observer                       // receives attempts and states; may be nil
	Progress func(Step)                     // is called when a step begins; may be nil
	Hint     func(error) string             // returns the remedy of an error, for the record
	Ticket   *TicketFile                    // enrols this host, and is removed after the login; may be nil
	Lasting  bool                           // renewals do not wait for slow reload commands: a later Look finishes them
	Newest   func() (*config.Config, error) // reads the current configuration; may be nil

	config        *config.Config
	tpm           tpmDevice
	bao           *bao.Client        // nil if [openbao] cannot be used
	installer     *install.Installer // of Keylime's set
	trust         trust.Snapshot     // as it was read last
	history       history
	pendingReport *atomic.Pointer[pendingReport] // of the last look that found the services settled
	onSwitch      func()                         // see OnSwitch
	now           func() time.Time
	log           *slog.Logger

	// tpmLock lets one goroutine use the TPM: a renewal, until its keys are served, or a login. Other
	// processes find the TPM busy, or the kernel shares it.
	tpmLock *semaphore.Weighted

	secretVersions secrets.VersionCache // by name; guarded by turn
}

// New returns the agent of a checked configuration. It reads the files that the configuration
// names, and uses neither TPM nor network. Its errors are *config.Error.
func New(c *config.Config, log *slog.Logger) (*Agent, error) {
	a, errs := Examine(c, "", log)
	if len(errs) > 0 {
		return nil, errs[0]
	}
	a.tpm.LookOnly, a.tpm.Log = false, log // without a record, the TPM's warnings would repeat
	return a, nil
}

// Examine returns an agent that stores nothing, in the TPM or on the disk. The configuration may
// be incomplete (config.Sound). The host's files are below root; "" is "/". The faults are those
// of the files that the configuration names.
func Examine(c *config.Config, root string, log *slog.Logger) (a *Agent, errs []error) {
	tpm, err := newTPMDevice(c.TPM)
	tpm.StateDir, tpm.LookOnly = filepath.Join(root, install.DefaultStateDir, "state"), true
	a = &Agent{
		Hint: errhint.Of, config: c, tpm: tpm, installer: &install.Installer{Root: root, Log: log},
		onSwitch: func() {}, now: time.Now, log: log, tpmLock: semaphore.NewWeighted(1), pendingReport: new(atomic.Pointer[pendingReport]),
	}
	a.installer.Attestation = c.Keylime.Attestation()
	a.installer.Sign, a.installer.Open = a.signInTPM, a.unsealKey
	// The three tables are independent, and a diagnosis lists the faults of all of them.
	trustErr := a.loadTrust()
	connectErr := a.connect()
	return a, slices.DeleteFunc([]error{err, trustErr, connectErr}, func(err error) bool { return err == nil })
}

func (a *Agent) connect() error {
	c := a.config.OpenBao
	if len(c.Addresses) == 0 || c.CAFile == "" {
		return nil // package config reports that
	}
	client, err := bao.New(bao.Config{
		Addresses: c.Addresses, CAFile: c.CAFile, Namespace: c.Namespace, TLSServerName: c.TLSServerName, AuthPath: c.AuthPath,
		File: a.config.Path(), Joined: config.IsFromJoin(c.CAFile),
	})
	if err != nil {
		return &config.Error{File: "[openbao]", Err: err, Hint: "correct the [openbao] table, or the file that the message names"}
	}
	a.bao = client
	return nil
}

// InheritFrom continues the work of the previous configuration's agent. Its alarms are not logged
// again, its renewals are not repeated, and the two do not open the TPM at once.
func (a *Agent) InheritFrom(previous *Agent) {
	if previous.bao != nil {
		previous.bao.Close() // its idle connections would keep their buffers until they time out
	}
	a.tpmLock, a.history = previous.tpmLock, previous.history
	if a.history.stored.Part != fingerprint(a.config) { // else it knows which part is renewed
		a.history.applied = nil
	}
}

// Superseded reports that the configuration has changed, and that a renewal by hand has used it,
// or that the unit of a profile has changed.
func (a *Agent) Superseded() bool {
	if a.Newest == nil {
		return false
	}
	c, err := a.Newest()
	if err != nil {
		return false
	}
	if a.config.UnitsMoved() {
		return true
	}
	current, applied := fingerprint(c), a.loadState().Applied
	return a.secrets().Superseded() || current != fingerprint(a.config) && applied != nil && (applied.Configuration == current || applied.Part == current)
}

// OnSwitch has act called whenever new sets are in place, before any service restarts.
func (a *Agent) OnSwitch(fn func()) { a.onSwitch = fn }

// Config returns the configuration.
func (a *Agent) Config() *config.Config { return a.config }

// TPM returns how this agent opens the TPM.
func (a *Agent) TPM() host.Config { return host.Config(a.tpm) }

// OpenBao returns the client of the configured servers, nil if [openbao] cannot be used.
func (a *Agent) OpenBao() *bao.Client { return a.bao }

// root returns the folder that the host's files are below.
func (a *Agent) root() string { return filepath.Join("/", a.installer.Root) }

// loadFile reads and parses a file that the configuration names. It does nothing for "".
func loadFile[T any](dst *T, file string, parse func([]byte) (T, error), hint string) error {
	if file == "" {
		return nil
	}
	data, err := safefs.ReadFile(file, maxConfigFileSize)
	if err == nil {
		*dst, err = parse(data)
	}
	if err != nil {
		return &config.Error{File: file, Err: err, Hint: hint}
	}
	return nil
}
