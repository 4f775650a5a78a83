// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"io"
	"io/fs"

	"funlab.casa/omen/attest"
	"funlab.casa/omen/internal/operator/admin"
	"funlab.casa/omen/internal/operator/fleet"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/errhint"
	"funlab.casa/omen/internal/util/termsafe"
)

type approveCommand struct {
	Host string `arg:"" help:"Name of the new host."`
	File string `short:"f" default:"fleet.toml" placeholder:"FILE" help:"The fleet file, if you have one. The host gets the names listed there."`
}

// Help is the longer text of omen approve --help.
func (*approveCommand) Help() string {
	return `It asks for the code that the machine shows (omen-agent join), or reads it from standard input. Read the code on the
machine itself, not from a message. If the machine has not asked yet, the approval is valid for an hour.`
}

// Run makes a host of the machine that shows a code.
func (c *approveCommand) Run(j *job, bao *openbao.Client) error {
	if err := bao.Err(); err != nil { // before the question
		return err
	}
	code, err := j.code(c.Host)
	if err != nil {
		return err
	}
	bao.Fail(c.giveNames(j, bao))
	p, approval := admin.Approve(bao, c.Host, code)
	bao.Fail(p.Do())
	return report(j, bao, approval, approvalText)
}

// giveNames grants the host its names from the fleet file, before the machine asks for them.
func (c *approveCommand) giveNames(j *job, bao *openbao.Client) error {
	file, err := readFleet(c.File)
	switch {
	case errors.Is(err, fs.ErrNotExist) && c.File == usualFile:
		return nil
	case err != nil:
		return err
	case file.Find(c.Host) == nil:
		return errhint.Errorf("add the host to the file first, with the names for its certificates", "%s is not in %s", c.Host, c.File)
	}
	finished := func(r *admin.Result) { explain(j.stderr, r) }
	p, _ := admin.Apply(bao, admin.Rollout{Fleet: file, Options: fleet.Options{NoSSH: true}, Only: []string{c.Host}, Report: finished})
	return p.Do()
}

// code asks for the code that the machine shows.
func (j *job) code(host string) (attest.Code, error) {
	if j.atTerminal() {
		termsafe.Fprintf(j.stderr, "code that %s shows: ", host)
	}
	text, err := j.line()
	if err != nil {
		return "", err
	}
	code, err := attest.ParseCode(text)
	if err != nil {
		return "", fmt.Errorf("%w: %w", errUsage, err)
	}
	return code, nil
}

func approvalText(w io.Writer, a *admin.Approval) {
	if a.Approved {
		termsafe.Fprintf(w, "%s is approved and continues by itself within a minute, if its join still waits or it has systemd; %s shows that\n", a.Host, termsafe.Command("omen", "host", a.Host))
		return
	}
	termsafe.Fprintf(w, "no machine with this code is waiting yet; if it logs in before %s, it becomes %s\n", a.Until, a.Host)
	termsafe.Fprintf(w, "if the machine shows its code already, check what you have typed\n")
}
