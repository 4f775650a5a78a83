// SPDX-License-Identifier: Apache-2.0

package autounseal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"syscall"

	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/tpm"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

// Setup is what was found on a machine before it is given key shares. If Seal is not [Shamir],
// there is nothing to do, and the other fields are empty.
type Setup struct {
	Seal      string
	Threshold int    // how many shares open OpenBao
	Unit      string // of OpenBao
	Restarts  bool   // OpenBao is open, so only a restart can check the shares
	TPM       TPMKind

	machine Machine
	file    sharesFile
}

// Prepare checks all that can be checked without key shares. It changes nothing. OpenBao is
// the one of BAO_ADDR; a token is only needed if it is open.
func (m Machine) Prepare(ctx context.Context) (*Setup, error) {
	bao := openbao.ConnectAnonymously(ctx).In("")
	initial := openbao.Get[sealStatus](bao, "sys/seal-status")
	if err := bao.Err(); err != nil || initial.Type != Shamir && initial.Type != "" {
		return &Setup{Seal: initial.Type}, err
	}
	if err := initial.validate(); err != nil {
		return nil, err
	}
	if err := requireRoot(); err != nil {
		return nil, err
	}
	file, err := m.findTPMAndUnit(ctx)
	if err != nil {
		return nil, err
	}
	var s sealStatus // of this node: BAO_ADDR may lead to another
	if file.listener, s, err = findListener(ctx, bao, unitOwner{root: m.Root, unit: file.Unit}, initial.Sealed); err != nil {
		return nil, err
	}
	setup := &Setup{Seal: s.Type, Threshold: s.Threshold, Unit: file.Unit, Restarts: !s.Sealed, machine: m, file: file}
	setup.TPM = detectTPMKind(ctx, file.Device)
	return setup, s.validate()
}

func requireRoot() error {
	if os.Geteuid() != 0 {
		return errhint.Errorf("run it as root", "only root can change how OpenBao starts")
	}
	return nil
}

// findTPMAndUnit finds the TPM and OpenBao's unit.
func (m Machine) findTPMAndUnit(ctx context.Context) (file sharesFile, err error) {
	// A missing or damaged file is replaced. An unreadable one may name another TPM or unit than
	// the defaults.
	previous, err := m.readSharesFile()
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.ENOENT && errno != syscall.ELOOP {
		return file, errhint.Errorf("check the disk; if the file stays unreadable, delete it and run the same command again", "%w", err)
	}
	file = sharesFile{Version: fileVersion, Device: cmp.Or(m.Device, previous.Device, tpm.DefaultDevice)}
	if err := withStorage(ctx, file.Device, func(*tpm.Storage) error { return nil }); err != nil {
		return file, m.addHint(file, err)
	}
	file.Unit, err = findUnit(ctx, cmp.Or(m.Unit, previous.Unit, defaultOpenBaoUnit))
	return file, err
}

// Keep has the TPM seal the shares, and opens OpenBao with what it gives back. Only then are they
// kept, and entered at each start.
func (s *Setup) Keep(ctx context.Context, shares Shares) (err error) {
	if s.file.Shares, err = sealShares(ctx, s.file.Device, shares); err == nil {
		shares, err = unsealShares(ctx, s.file.Device, s.file.Shares)
	}
	if err != nil {
		return errhint.Errorf("nothing was changed", "the TPM does not keep the key shares: %w", err)
	}
	if err := s.replaceShares(ctx, shares); err != nil {
		return &errhint.Error{Err: err, Hint: s.failureHint(ctx, err)}
	}
	if _, err := systemctl(ctx, "restart", autoUnsealUnit); err != nil { // it finds TPM and listener from its sandbox
		return errhint.Errorf("read why: journalctl -u "+autoUnsealUnit, "OpenBao is open, but will not open itself: %w", err)
	}
	return nil
}

// replaceShares holds the lock while it tries the shares. The unit, which starts with OpenBao, waits
// meanwhile. So it enters the previous shares if these are wrong, or this process is killed.
func (s *Setup) replaceShares(ctx context.Context, shares Shares) error {
	m := s.machine
	dir := filepath.Dir(m.sharesPath())
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	if err := os.Chmod(dir, 0o700); err != nil {
		return err
	}
	lock, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := s.testShares(ctx, shares); err != nil {
		return err
	}
	data, err := json.MarshalIndent(s.file, "", "  ")
	if err == nil {
		err = writeDurably(m.sharesPath(), append(data, '\n'), 0o600)
	}
	if err != nil {
		return err
	}
	return m.enable(context.WithoutCancel(ctx), s.Unit)
}

func (s *Setup) testShares(ctx context.Context, shares Shares) error {
	if s.Restarts {
		if err := restartUnit(ctx, s.Unit); err != nil {
			return err
		}
	}
	current, err := s.file.waitForStatus(ctx)
	if err != nil {
		return err
	}
	if s.Restarts && !current.Sealed {
		return errhint.Errorf("name the unit of OpenBao with --unit, and stop other programs that unseal it",
			"OpenBao is open after a restart of %s, so the key shares could not be checked", s.Unit)
	}
	return s.file.submitShares(ctx, current, shares)
}

// failureHint says how OpenBao is after a failure, and what to do.
func (s *Setup) failureHint(ctx context.Context, cause error) string {
	nextStep := cmp.Or(errhint.Of(cause), "enter them again: "+s.machine.setupCommand())
	hasPrevious, _ := s.machine.Keeps() // if that is unknown, the result does not mention previous shares
	if s.Restarts && errors.Is(cause, errWrongShares) && hasPrevious {
		_, _ = systemctl(ctx, "start", autoUnsealUnit) // waits for it; the status below is its result
	}
	switch current, err := s.file.fetchStatus(ctx); {
	case err != nil && ctx.Err() != nil:
		return "OpenBao may be sealed (bao status); " + nextStep
	case errors.Is(err, errUnverifiedOwner):
		return "OpenBao may be sealed; " + nextStep
	case err != nil:
		return "OpenBao does not answer (" + termsafe.Command("journalctl", "-u", s.Unit) + " says why); when it does, " + nextStep
	case current.Sealed:
		return "OpenBao is sealed; " + nextStep
	case errors.Is(cause, errWrongShares) && hasPrevious:
		return "OpenBao is open, and the previous key shares are still kept; to replace them, " + nextStep
	}
	return "OpenBao is open; " + nextStep
}
