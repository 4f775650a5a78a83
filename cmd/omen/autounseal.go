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

	root string // above /var and /etc, in tests
}

// Help is the longer text of omen auto-unseal --help.
func (*autoUnsealCommand) Help() string {
	return `Run it as root on each node of OpenBao, standbys first. It asks for the key shares, or with --yes reads one from each line
of a pipe. An open OpenBao is restarted to check them. Whoever has the whole machine can then open OpenBao. With a physical TPM,
the disk alone is not enough. With a virtual TPM, a backup or snapshot that includes the TPM's state is enough.
The shares on paper still work. Run it again after bao operator rotate-keys, and after the TPM was replaced or cleared.`
}

// unsealing is how OpenBao starts from now on.
type unsealing struct {
	Kept      bool   `json:"shares_kept"`
	Seal      string `json:"seal,omitempty"`
	Unit      string `json:"unit,omitempty"`
	Restarted bool   `json:"restarted"`
}

// Run keeps, enters or deletes the key shares.
func (c *autoUnsealCommand) Run(j *job) error {
	m := autounseal.Machine{Root: c.root, Unit: c.Unit, Device: c.TPM}
	switch {
	case c.Off:
		if err := m.Off(j.ctx); err != nil {
			return err
		}
		return showUnsealing(j, unsealing{}, "No key shares are kept on this machine: OpenBao waits for people after its next start.")
	case c.AtStart:
		seal, err := m.Open(j.ctx)
		if err != nil {
			return err
		}
		return showUnsealing(j, unsealing{Kept: true, Seal: seal}, "OpenBao is open.")
	}
	return c.setUp(j, m)
}

func (c *autoUnsealCommand) setUp(j *job, m autounseal.Machine) error {
	s, err := m.Prepare(j.ctx)
	if err != nil {
		return err
	}
	if s.Seal != autounseal.Shamir {
		kept, err := m.Keeps()
		if err != nil {
			return fmt.Errorf("check for stored key shares: %w", err)
		}
		return showUnsealing(j, unsealing{Kept: kept, Seal: s.Seal}, "")
	}
	warnOfUnsealing(j.stderr, s)
	if err := j.agree(c.Yes, "Continue?"); err != nil {
		return err
	}
	shares, err := j.askShares(s.Threshold)
	if err != nil {
		return errhint.Errorf("nothing was changed", "key share %d of %d: %w", shares.Len()+1, s.Threshold, err)
	}
	if err := s.Keep(j.ctx, shares); err != nil {
		return err
	}
	return showUnsealing(j, unsealing{Kept: true, Seal: s.Seal, Unit: s.Unit, Restarted: s.Restarts},
		"OpenBao is open, and will open itself whenever it starts.\nKeep the shares: they are needed when the board of this machine is replaced.")
}

// copiedTPM describes the risk of a virtual TPM.
const copiedTPM = `  A backup, snapshot or clone of this machine that includes the TPM's state then reveals the key shares,
  and so does access to the hypervisor. Protect these as you protect the key shares.
`

func warnOfUnsealing(w io.Writer, s *autounseal.Setup) {
	termsafe.Fprintf(w, "The TPM of this machine will keep the key shares.\n")
	termsafe.Fprintf(w, "Whoever has the whole machine can then open OpenBao, with every secret and CA key in it.\n")
	switch s.TPM {
	case autounseal.VirtualTPM:
		termsafe.Fprintf(w, "WARNING: this TPM is virtual, so its state can be copied.\n%s", termsafe.Text(copiedTPM))
	case autounseal.UnknownTPM:
		termsafe.Fprintf(w, "WARNING: cannot tell whether this TPM is virtual. If it is, its state can be copied.\n%s", termsafe.Text(copiedTPM))
	}
	if s.Restarts {
		termsafe.Fprintf(w, "OpenBao (%s) is restarted to check the key shares: some seconds without new certificates.\n", s.Unit)
	}
}

// showUnsealing shows the result. The words are for a seal that key shares open.
func showUnsealing(j *job, u unsealing, words termsafe.Text) error {
	return show(j, u, func(w io.Writer, u unsealing) {
		if cmp.Or(u.Seal, autounseal.Shamir) == autounseal.Shamir {
			termsafe.Fprintf(w, "%s\n", words)
			return
		}
		termsafe.Fprintf(w, "OpenBao already opens itself (seal: %s)\n", termsafe.Short(u.Seal, 100))
		if u.Kept {
			termsafe.Fprintf(w, "Delete the key shares that this machine still keeps: omen auto-unseal --off\n")
		}
	})
}

// askShares reads key shares from a terminal, without echo, or from a pipe.
func (j *job) askShares(count int) (shares autounseal.Shares, err error) {
	lines, prompts, typed := bufio.NewScanner(j.stdin), io.Discard, j.atTerminal()
	lines.Buffer(nil, maxLine)
	if typed {
		restore, err := hideTyping(int(j.stdin.(*os.File).Fd()))
		if err != nil {
			return shares, err
		}
		defer restore()
		prompts = j.stderr
	}
	for shares.Len() < count {
		termsafe.Fprintf(prompts, "Key share %d of %d: ", shares.Len()+1, count)
		word, err := lastWord(j.ctx, lines)
		termsafe.Fprintf(prompts, "\n")
		if err != nil {
			return shares, err
		}
		if word == "" {
			continue
		}
		if err := shares.Add(word); err != nil && !typed {
			return shares, err
		} else if err != nil {
			termsafe.Fprintf(prompts, "%v\n", err)
		}
	}
	return shares, nil
}

// lastWord returns the last word of the next line, which may begin with "Unseal Key 1:". It does
// not wait for the line after an interruption.
func lastWord(ctx context.Context, lines *bufio.Scanner) (string, error) {
	read := make(chan bool, 1)
	go func() { read <- lines.Scan() }()
	select {
	case <-ctx.Done():
		return "", context.Cause(ctx)
	case more := <-read:
		if !more {
			return "", cmp.Or(lines.Err(), errors.New("the input has ended"))
		}
	}
	words := strings.Fields(strings.TrimPrefix(lines.Text(), "\ufeff"))
	if len(words) == 0 {
		return "", nil
	}
	return words[len(words)-1], nil
}

// hideTyping turns the echo of a terminal off. restore also drops what was not read: the shell
// would take a spare share for a command, and write it into its history.
func hideTyping(terminal int) (restore func(), err error) {
	before, err := unix.IoctlGetTermios(terminal, unix.TCGETS)
	if err == nil {
		hidden := *before
		hidden.Lflag &^= unix.ECHO | unix.ECHONL
		err = unix.IoctlSetTermios(terminal, unix.TCSETS, &hidden)
	}
	if err != nil {
		return nil, fmt.Errorf("turn the echo off: %w", err)
	}
	return func() { _ = unix.IoctlSetTermios(terminal, unix.TCSETSF, before) }, nil
}
