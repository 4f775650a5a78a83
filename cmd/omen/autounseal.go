// SPDX-License-Identifier: Apache-2.0

package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/operator/autounseal"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type autoUnsealCommand struct {
	Off     bool   `xor:"mode" help:"Delete the kept key shares: OpenBao waits for people again after its next start."`
	Unit    string `placeholder:"NAME" help:"The systemd unit of OpenBao. Default: that of the last time, or openbao.service."`
	Yes     bool   `short:"y" help:"Do not ask for confirmation."`
	AtStart bool   `xor:"mode" hidden:"" help:"Enter the kept key shares, as omen-auto-unseal.service does."`
	TPM     string `name:"tpm" hidden:"" help:"Another TPM than /dev/tpmrm0. The unit's sandbox must be opened for it."`

	root string // prefix for /var and /etc; set only by tests
}

// Help returns the long description for "omen auto-unseal --help".
func (*autoUnsealCommand) Help() string {
	return `Run it as root on each node of OpenBao, standbys first. It asks for the key shares, or with --yes reads one from each line
of a pipe. An open OpenBao is restarted to check them. Whoever has the whole machine can then open OpenBao. With a physical TPM,
the disk alone is not enough. With a virtual TPM, a backup or snapshot that includes the TPM's state is enough.
The shares on paper still work. Run it again after bao operator rotate-keys, and after the TPM was replaced or cleared.`
}

// autoUnsealOutput is the JSON output of "omen auto-unseal".
type autoUnsealOutput struct {
	SharesStored bool   `json:"shares_kept"`
	Seal         string `json:"seal,omitempty"`
	Unit         string `json:"unit,omitempty"`
	Restarted    bool   `json:"restarted"`
}

// Run stores the key shares. With --at-start it submits the stored shares instead, and with --off
// it deletes them.
func (c *autoUnsealCommand) Run(s *session) error {
	m := autounseal.Machine{Root: c.root, Unit: c.Unit, Device: c.TPM}
	switch {
	case c.Off:
		if err := m.TurnOff(s.ctx); err != nil {
			return err
		}
		return showAutoUnsealResult(s, autoUnsealOutput{}, "No key shares are kept on this machine: OpenBao waits for people after its next start.")
	case c.AtStart:
		sealType, err := m.Unseal(s.ctx)
		if err != nil {
			return err
		}
		return showAutoUnsealResult(s, autoUnsealOutput{SharesStored: true, Seal: sealType}, "OpenBao is open.")
	}
	return c.setUp(s, m)
}

func (c *autoUnsealCommand) setUp(s *session, m autounseal.Machine) error {
	setup, err := m.Prepare(s.ctx)
	if err != nil {
		return err
	}
	if setup.Seal != autounseal.Shamir {
		hasShares, err := m.HasShares()
		if err != nil {
			return fmt.Errorf("check for stored key shares: %w", err)
		}
		return showAutoUnsealResult(s, autoUnsealOutput{SharesStored: hasShares, Seal: setup.Seal}, "")
	}
	printAutoUnsealWarning(s.stderr, setup)
	if err := s.confirm(c.Yes, "Continue?"); err != nil {
		return err
	}
	shares, err := s.promptForShares(setup.Threshold)
	if err != nil {
		return errhint.Errorf("nothing was changed", "key share %d of %d: %w", shares.Len()+1, setup.Threshold, err)
	}
	if err := setup.StoreShares(s.ctx, shares); err != nil {
		return err
	}
	return showAutoUnsealResult(s, autoUnsealOutput{SharesStored: true, Seal: setup.Seal, Unit: setup.Unit, Restarted: setup.NeedsRestart},
		"OpenBao is open, and will open itself whenever it starts.\nKeep the shares: they are needed when the board of this machine is replaced.")
}

// virtualTPMRisk is the part of the warning that explains the risk of a virtual TPM.
const virtualTPMRisk = `  A backup, snapshot or clone of this machine that includes the TPM's state then reveals the key shares,
  and so does access to the hypervisor. Protect these as you protect the key shares.
`

func printAutoUnsealWarning(w io.Writer, setup *autounseal.Setup) {
	termsafe.Fprintf(w, "The TPM of this machine will keep the key shares.\n")
	termsafe.Fprintf(w, "Whoever has the whole machine can then open OpenBao, with every secret and CA key in it.\n")
	switch setup.TPM {
	case autounseal.VirtualTPM:
		termsafe.Fprintf(w, "WARNING: this TPM is virtual, so its state can be copied.\n%s", termsafe.Text(virtualTPMRisk))
	case autounseal.UnknownTPM:
		termsafe.Fprintf(w, "WARNING: cannot tell whether this TPM is virtual. If it is, its state can be copied.\n%s", termsafe.Text(virtualTPMRisk))
	}
	if setup.NeedsRestart {
		termsafe.Fprintf(w, "OpenBao (%s) is restarted to check the key shares: some seconds without new certificates.\n", setup.Unit)
	}
}

// showAutoUnsealResult prints the result of "omen auto-unseal". The text output includes message
// only if OpenBao uses a Shamir seal, because other seal types need no key shares.
func showAutoUnsealResult(s *session, output autoUnsealOutput, message termsafe.Text) error {
	return showResult(s, output, func(w io.Writer, output autoUnsealOutput) {
		if cmp.Or(output.Seal, autounseal.Shamir) == autounseal.Shamir {
			termsafe.Fprintf(w, "%s\n", message)
			return
		}
		termsafe.Fprintf(w, "OpenBao already opens itself (seal: %s)\n", termsafe.ShortLine(output.Seal, 100))
		if output.SharesStored {
			termsafe.Fprintf(w, "Delete the key shares that this machine still keeps: omen auto-unseal --off\n")
		}
	})
}

// promptForShares reads count key shares from a pipe, or from a terminal with echo disabled. At a
// terminal, it prompts again after an invalid share.
func (s *session) promptForShares(count int) (shares autounseal.Shares, err error) {
	scanner := bufio.NewScanner(s.stdin)
	prompts := io.Discard
	interactive := s.isInteractive()
	scanner.Buffer(nil, maxInputLineLength)
	if interactive {
		restore, err := disableEcho(int(s.stdin.(*os.File).Fd()))
		if err != nil {
			return shares, err
		}
		defer restore()
		prompts = s.stderr
	}
	for shares.Len() < count {
		termsafe.Fprintf(prompts, "Key share %d of %d: ", shares.Len()+1, count)
		word, err := readLastWord(s.ctx, scanner)
		termsafe.Fprintf(prompts, "\n")
		if err != nil {
			return shares, err
		}
		if word == "" {
			continue
		}
		err = shares.Add(word)
		if err != nil && !interactive {
			return shares, err
		}
		if err != nil {
			termsafe.Fprintf(prompts, "%v\n", err)
		}
	}
	return shares, nil
}

// readLastWord returns the last word of the next line, so that a prefix such as "Unseal Key 1:" is
// ignored. It stops waiting for input when ctx is canceled.
func readLastWord(ctx context.Context, scanner *bufio.Scanner) (string, error) {
	scanned := make(chan bool, 1)
	go func() { scanned <- scanner.Scan() }()
	select {
	case <-ctx.Done():
		return "", context.Cause(ctx)
	case ok := <-scanned:
		if !ok {
			return "", cmp.Or(scanner.Err(), errors.New("the input has ended"))
		}
	}
	fields := strings.Fields(strings.TrimPrefix(scanner.Text(), "\ufeff"))
	if len(fields) == 0 {
		return "", nil
	}
	return fields[len(fields)-1], nil
}

// disableEcho turns off echo on a terminal. The returned function restores the settings and
// discards unread input. If the operator entered an extra key share, the shell would otherwise run
// it as a command and save it in its history.
func disableEcho(fd int) (restore func(), err error) {
	original, err := unix.IoctlGetTermios(fd, unix.TCGETS)
	if err == nil {
		noEcho := *original
		noEcho.Lflag &^= unix.ECHO | unix.ECHONL
		err = unix.IoctlSetTermios(fd, unix.TCSETS, &noEcho)
	}
	if err != nil {
		return nil, fmt.Errorf("turn the echo off: %w", err)
	}
	return func() { _ = unix.IoctlSetTermios(fd, unix.TCSETSF, original) }, nil
}
