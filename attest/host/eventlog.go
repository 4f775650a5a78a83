// SPDX-License-Identifier: Apache-2.0

package host

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/util/safefs"
)

// DefaultEventLog is the path at which Linux exposes the firmware's event log.
const DefaultEventLog = "/sys/kernel/security/tpm0/binary_bios_measurements"

// NoEventLog is the value of [Config.EventLog] for a host whose firmware provides no event log.
const NoEventLog = "none"

// ErrEventLog means that the configured event log cannot be read. Reading the keys from the TPM
// again does not fix this.
var ErrEventLog = errors.New("read event log")

// ReadEventLog returns the current contents of the event log at path, or nil if path is
// [NoEventLog]. It returns an error if the log is missing, empty or longer than
// [attest.MaxEventLog]. A disk problem therefore never causes a login without a log; only the
// configuration can do that.
func ReadEventLog(path string) ([]byte, error) {
	switch path {
	case NoEventLog:
		return nil, nil
	case "":
		path = DefaultEventLog
	}
	log, err := safefs.ReadFile(path, attest.MaxEventLog)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrEventLog, err)
	}
	if len(log) == 0 {
		return nil, fmt.Errorf("%w: %s %w", ErrEventLog, path, errEmptyLog)
	}
	return log, nil
}

var errEmptyLog = errors.New("is empty")

// readEventLog returns the log for a login, or nil to log in without a log.
func (p *Prover) readEventLog() ([]byte, error) {
	log, err := ReadEventLog(p.config.EventLog)
	if p.config.EventLogOptional && (errors.Is(err, fs.ErrNotExist) || errors.Is(err, errEmptyLog)) {
		return nil, nil
	}
	return log, err
}

// hashEventLog returns the SHA-256 of log, to which the quote is bound. It returns 32 zero bytes if
// log is nil.
func hashEventLog(log []byte) (hash [sha256.Size]byte) {
	if log == nil {
		return hash
	}
	return sha256.Sum256(log)
}
