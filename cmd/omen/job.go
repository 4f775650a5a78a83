// SPDX-License-Identifier: Apache-2.0

package main

import (
	"os"

	"funlab.casa/omen/internal/operator/auditlog"
	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/notify"
	"funlab.casa/omen/internal/util/termsafe"
)

// jobCommand groups the steps that the timers' units and "omen-setup protect" call.
type jobCommand struct {
	Describe        describeMachineCommand `cmd:"" help:"Print what this machine runs, as NAME=VALUE lines."`
	Alert           alertCommand           `cmd:"" help:"Send the alert that the variables of an alarm command describe."`
	Heartbeat       heartbeatCommand       `cmd:"" help:"Request the heartbeat's URL."`
	KeepAuditLog    keepAuditLogCommand    `cmd:"" help:"Make sure that OpenBao can open its audit log, and writes to it."`
	PrepareDatabase prepareDatabaseCommand `cmd:"" help:"Keep the backup from locking the verifier out of its database."`
}

type describeMachineCommand struct{}

// Run prints the facts.
func (*describeMachineCommand) Run(s *session) error {
	var machine backup.Machine
	runsOpenBao, err := machine.RunsOpenBao(s.ctx)
	if err != nil {
		return err
	}
	termsafe.Fprintf(s.stdout, "runs_openbao=%t\nruns_keylime=%t\n", runsOpenBao, machine.RunsKeylimeServers())
	return nil
}

type alertCommand struct {
	To string `required:"" placeholder:"TARGET" help:"A mail address, or url-file:FILE."`
}

// Run sends the alert.
func (c *alertCommand) Run(s *session) error {
	alert := notify.Alert{Level: os.Getenv("OMEN_LEVEL"), Kind: os.Getenv("OMEN_KIND"), Host: os.Getenv("OMEN_HOST"), Reason: os.Getenv("OMEN_REASON")}
	return alert.Send(s.ctx, c.To, s.stderr)
}

type heartbeatCommand struct {
	To string `required:"" placeholder:"url-file:FILE" help:"The file with the URL."`
}

// Run requests the URL.
func (c *heartbeatCommand) Run(s *session) error { return notify.Heartbeat(s.ctx, c.To) }

type keepAuditLogCommand struct{}

// Run prints what it has repaired.
func (*keepAuditLogCommand) Run(s *session) error {
	repairs, err := auditlog.Keep(s.ctx)
	printEach(s.stdout, "%s\n", repairs)
	return err
}

type prepareDatabaseCommand struct{}

// Run changes only a database that omen-setup has set up or restored.
func (*prepareDatabaseCommand) Run(s *session) error {
	database, err := backup.Machine{}.PrepareVerifierDatabase(s.ctx)
	if database != "" {
		termsafe.Fprintf(s.stdout, "note: The backup locks the verifier out of %s while it copies that file. To prevent that, set the database's journal_mode to WAL. "+
			`See "Turn on the verifier's write-ahead log" in /usr/share/doc/omen/docs/reference/keylime.md`+"\n", database)
	}
	return err
}
