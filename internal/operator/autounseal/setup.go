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
	kept    kept
}

// Prepare checks all that can be checked without key shares. It changes nothing. OpenBao is
// the one of BAO_ADDR; a token is only needed if it is open.
func (m Machine) Prepare(ctx context.Context) (*Setup, error) {
	bao := openbao.ConnectAnonymously(ctx).In("")
	first := openbao.Get[status](bao, "sys/seal-status")
	if err := bao.Err(); err != nil || first.Type != Shamir && first.Type != "" {
		return &Setup{Seal: first.Type}, err
	}
	if err := first.check(); err != nil {
		return nil, err
	}
	if err := needRoot(); err != nil {
		return nil, err
	}
	k, err := m.survey(ctx)
	if err != nil {
		return nil, err
	}
	var s status // of this node: BAO_ADDR may lead to another
	if k.listener, s, err = findListener(ctx, bao, owner{root: m.Root, unit: k.Unit}, first.Sealed); err != nil {
		return nil, err
	}
	setup := &Setup{Seal: s.Type, Threshold: s.Threshold, Unit: k.Unit, Restarts: !s.Sealed, machine: m, kept: k}
	setup.TPM = detectTPMKind(ctx, k.Device)
	return setup, s.check()
}

func needRoot() error {
	if os.Geteuid() != 0 {
		return errhint.Errorf("run it as root", "only root can change how OpenBao starts")
	}
	return nil
}

// survey finds the TPM and OpenBao's unit.
func (m Machine) survey(ctx context.Context) (k kept, err error) {
	// A missing or damaged file is replaced. An unreadable one may name another TPM or unit than
	// the defaults.
	last, err := m.read()
	if errno, ok := errors.AsType[syscall.Errno](err); ok && errno != syscall.ENOENT && errno != syscall.ELOOP {
		return k, errhint.Errorf("check the disk; if the file stays unreadable, delete it and run the same command again", "%w", err)
	}
	k = kept{Version: fileVersion, Device: cmp.Or(m.Device, last.Device, tpm.DefaultDevice)}
	if err := withStorage(ctx, k.Device, func(*tpm.Storage) error { return nil }); err != nil {
		return k, m.explain(k, err)
	}
	k.Unit, err = findUnit(ctx, cmp.Or(m.Unit, last.Unit, defaultUnit))
	return k, err
}

// Keep has the TPM seal the shares, and opens OpenBao with what it gives back. Only then are they
// kept, and entered at each start.
func (s *Setup) Keep(ctx context.Context, shares Shares) (err error) {
	if s.kept.Shares, err = seal(ctx, s.kept.Device, shares); err == nil {
		shares, err = unseal(ctx, s.kept.Device, s.kept.Shares)
	}
	if err != nil {
		return errhint.Errorf("nothing was changed", "the TPM does not keep the key shares: %w", err)
	}
	if err := s.replace(ctx, shares); err != nil {
		return &errhint.Error{Err: err, Hint: s.aftermath(ctx, err)}
	}
	if _, err := systemctl(ctx, "restart", ownUnit); err != nil { // it finds TPM and listener from its sandbox
		return errhint.Errorf("read why: journalctl -u "+ownUnit, "OpenBao is open, but will not open itself: %w", err)
	}
	return nil
}

// replace holds the lock while it tries the shares. The unit, which starts with OpenBao, waits
// meanwhile. So it enters the previous shares if these are wrong, or this process is killed.
func (s *Setup) replace(ctx context.Context, shares Shares) error {
	m := s.machine
	folder := filepath.Dir(m.file())
	if err := os.MkdirAll(folder, 0o700); err != nil {
		return err
	}
	if err := os.Chmod(folder, 0o700); err != nil {
		return err
	}
	lock, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()
	if err := s.try(ctx, shares); err != nil {
		return err
	}
	text, err := json.MarshalIndent(s.kept, "", "  ")
	if err == nil {
		err = writeDurably(m.file(), append(text, '\n'), 0o600)
	}
	if err != nil {
		return err
	}
	return m.enable(context.WithoutCancel(ctx), s.Unit)
}

func (s *Setup) try(ctx context.Context, shares Shares) error {
	if s.Restarts {
		if err := restart(ctx, s.Unit); err != nil {
			return err
		}
	}
	now, err := s.kept.await(ctx)
	if err != nil {
		return err
	}
	if s.Restarts && !now.Sealed {
		return errhint.Errorf("name the unit of OpenBao with --unit, and stop other programs that unseal it",
			"OpenBao is open after a restart of %s, so the key shares could not be checked", s.Unit)
	}
	return s.kept.enter(ctx, now, shares)
}

// aftermath says how OpenBao is after a failure, and what to do.
func (s *Setup) aftermath(ctx context.Context, failure error) string {
	next := cmp.Or(errhint.Of(failure), "enter them again: "+s.machine.command())
	previous, _ := s.machine.Keeps() // if that is unknown, the result does not mention previous shares
	if s.Restarts && errors.Is(failure, errWrong) && previous {
		_, _ = systemctl(ctx, "start", ownUnit) // waits for it; the status below is its result
	}
	switch now, err := s.kept.status(ctx); {
	case err != nil && ctx.Err() != nil:
		return "OpenBao may be sealed (bao status); " + next
	case errors.Is(err, errOwner):
		return "OpenBao may be sealed; " + next
	case err != nil:
		return "OpenBao does not answer (" + termsafe.Command("journalctl", "-u", s.Unit) + " says why); when it does, " + next
	case now.Sealed:
		return "OpenBao is sealed; " + next
	case errors.Is(failure, errWrong) && previous:
		return "OpenBao is open, and the previous key shares are still kept; to replace them, " + next
	}
	return "OpenBao is open; " + next
}
