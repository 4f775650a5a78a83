// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"os"
	"time"

	"funlab.casa/omen/internal/operator/auditlog"
	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/jobs"
	"funlab.casa/omen/internal/operator/notify"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/termsafe"
)

// jobCommand groups the steps that the timers' units and "omen-setup protect" call.
type jobCommand struct {
	Describe        describeMachineCommand `cmd:"" help:"Print what this machine runs, and the targets of its jobs, as NAME=VALUE lines."`
	Alert           alertCommand           `cmd:"" help:"Send the alert that the variables of an alarm command describe."`
	Heartbeat       heartbeatCommand       `cmd:"" help:"Request the heartbeat's URL."`
	BackupIfChanged backupIfChangedCommand `cmd:"" help:"Run the backup's unit if the fleet or a runtime policy has changed."`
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
	status, statusErr := machine.ReadEnvironment(backup.StatusEnvironment)
	nightly, nightlyErr := machine.ReadEnvironment(backup.BackupEnvironment)
	termsafe.Fprintf(s.stdout, "runs_openbao=%t\nruns_keylime=%t\n", runsOpenBao, machine.RunsKeylimeServers())
	termsafe.Fprintf(s.stdout, "status_alert=%s\nbackup_alert=%s\nheartbeat=%s\n", status["OMEN_ALERT"], nightly["OMEN_ALERT"], status[notify.HeartbeatVariable])
	return errors.Join(statusErr, nightlyErr)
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

type backupIfChangedCommand struct{}

// Run looks for changes once.
func (*backupIfChangedCommand) Run(s *session) error {
	follower := backup.Follower{
		Connect:      func() *openbao.Client { return openbao.Connect(s.ctx) },
		IsJobRunning: jobs.IsBackupRunning,
		RunJob:       jobs.RunBackup,
		Now:          time.Now,
		Output:       s.stdout,
	}
	return follower.Run(s.ctx)
}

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
