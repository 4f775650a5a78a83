// SPDX-License-Identifier: Apache-2.0

package main

import (
	"io"
	"net"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/restore"
	"funlab.casa/omen/internal/util/termsafe"
)

// restoreCommand groups the steps of "omen-setup restore". They print NAME=VALUE lines for that program, and
// everything for the operator on standard error.
type restoreCommand struct {
	Check   restoreCheckCommand   `cmd:"" help:"Print what the backup has, or refuse it."`
	Begin   restoreBeginCommand   `cmd:"" help:"Restore everything except Keylime's servers."`
	Keylime restoreKeylimeCommand `cmd:"" help:"Restore the settings and databases of Keylime's stopped servers."`
	Finish  restoreFinishCommand  `cmd:"" help:"Print the summary."`
}

type restoreArgs struct {
	Path       string `arg:"" placeholder:"FILE" help:"A file of the backup."`
	Rehearse   bool   `help:"Stop before the confirmation."`
	InPlace    bool   `help:"Replace only the storage of this machine's OpenBao."`
	ServerUser string `default:"openbao" placeholder:"USER" help:"The user that runs OpenBao."`
}

func (a restoreArgs) open(s *session, openBackup func(string) (*backup.Backup, error)) (r *restore.Restore, err error) {
	r = &restore.Restore{
		IsRehearsal:   a.Rehearse,
		ServerProgram: "bao",
		IsInPlace:     a.InPlace,
		ServerUser:    a.ServerUser,
		Server:        restore.Service{},
		ConnectToLive: func() *openbao.Client { return openbao.ConnectAnonymously(s.ctx) },
	}
	if r.Machine, err = thisMachine(); err != nil {
		return nil, err
	}
	r.Backup, err = openBackup(a.Path)
	return r, err
}

type restoreCheckCommand struct {
	restoreArgs `embed:""`
}

// Run prints the facts.
func (c *restoreCheckCommand) Run(s *session) error {
	r, err := c.open(s, backup.Open)
	if err != nil {
		return err
	}
	facts, err := r.Check(s.ctx)
	if err != nil {
		return err
	}
	printRestoreFacts(s.stdout, facts)
	return nil
}

func printRestoreFacts(w io.Writer, facts restore.Facts) {
	termsafe.Fprintf(w, "is_plain=%t\nhas_openbao=%t\nhas_keylime=%t\nhas_begun=%t\ntag=%s\n",
		facts.IsPlainSnapshot, facts.HasOpenBao, facts.HasKeylime, facts.HasBegun, facts.KeylimeTag)
}

type restoreBeginCommand struct {
	restoreArgs `embed:""`
	TokenFile   string `required:"" placeholder:"FILE" help:"Store the operator's token here."`
	Yes         bool   `help:"Do not ask for confirmation."`
}

// Run prints the facts again, which are now verified, and how to reach OpenBao.
func (c *restoreBeginCommand) Run(s *session) error {
	r, err := c.open(s, reopenBackup)
	if err != nil {
		return err
	}
	r.TokenFile = c.TokenFile
	operator := newTerminalOperator(s)
	operator.yes = c.Yes
	r.Operator = operator
	endpoint, err := r.Begin(s.ctx)
	if err != nil || c.Rehearse {
		return err
	}
	printRestoreFacts(s.stdout, r.Facts())
	termsafe.Fprintf(s.stdout, "address=https://%s\nserver_name=%s\nca_file=%s\n", net.JoinHostPort(endpoint.Host, endpoint.Port), endpoint.ServerName, endpoint.CAFile)
	return nil
}

// reopenBackup does not read an archive's files once more. The step "check" has done that, and the restore
// compares their checksums again while it uses them.
func reopenBackup(path string) (*backup.Backup, error) {
	b, err := backup.Find(path)
	if err == nil && b.ArchivePath == "" {
		return backup.Open(path)
	}
	return b, err
}

type restoreKeylimeCommand struct{}

// Run puts Keylime's files in place.
func (*restoreKeylimeCommand) Run(s *session) error {
	return restore.PlaceKeylime(s.ctx, backup.Machine{})
}

type restoreFinishCommand struct{}

// Run ends the restore.
func (*restoreFinishCommand) Run(s *session) error {
	return restore.Finish(backup.Machine{}, func() *openbao.Client { return openbao.Connect(s.ctx) }, newTerminalOperator(s))
}
