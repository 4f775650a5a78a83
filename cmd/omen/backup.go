// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"io"
	"os"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/operator/plan"
	"funlab.casa/omen/internal/operator/restore"
	"funlab.casa/omen/internal/operator/setup"
	"funlab.casa/omen/internal/util/termsafe"
)

// backupCommand groups the commands that omen-setup and omen-backup.service call.
type backupCommand struct {
	Setup   backupSetupCommand   `cmd:"" help:"Create the keys for this machine's backups."`
	Save    backupRunCommand     `cmd:"" name:"run" help:"Save a backup in the current directory."`
	Decrypt backupDecryptCommand `cmd:"" help:"Check an archive, and print its files in tar format."`
}

func thisMachine() (backup.Machine, error) {
	name, err := os.Hostname()
	return backup.Machine{Name: name}, err
}

type backupSetupCommand struct{}

// Help returns the long description for "omen backup setup --help".
func (*backupSetupCommand) Help() string {
	return `From then on, the nightly backup also saves this machine's files, and Keylime's databases. It keeps keys
that OpenBao still has. Run it as root, with an administrator's token. Without a token, it asks
for a login. omen-setup runs it for you.`
}

// Run creates the keys.
func (*backupSetupCommand) Run(s *session) error {
	machine, err := thisMachine()
	if err != nil {
		return err
	}
	if os.Geteuid() != 0 {
		return fmt.Errorf("%w: this command needs root", errUsage)
	}
	var isNew bool
	setUp := func(bao *openbao.Client) (err error) {
		defer bao.RequestBackup()
		if isNew, err = machine.SetUp(bao); err != nil {
			return err
		}
		policy := &plan.Plan{Bao: bao.WithNamespace("")}
		setup.UpdateBackupPolicy(policy)
		return policy.Execute()
	}
	// The machine of Keylime's servers has no bao command, and should keep no token.
	if bao := openbao.Connect(s.ctx); openbao.LacksToken(bao.Err()) && s.isInteractive() {
		err = restore.WithLogin(openbao.ConnectAnonymously(s.ctx), newTerminalOperator(s), setUp)
	} else {
		err = setUp(bao)
	}
	if err != nil {
		return err
	}
	return showResult(s, map[string]bool{"created": isNew}, func(w io.Writer, _ map[string]bool) {
		termsafe.Fprintf(w, "OpenBao has the key for the backups of %s.\n", machine.Name)
	})
}

type backupRunCommand struct {
	Copy string `placeholder:"TARGET" help:"Copy each new file to this scp target, or run this program with the file's path as its argument. The snapshot is last."`
}

// Help returns the long description for "omen backup run --help".
func (*backupRunCommand) Help() string {
	return `Saves a snapshot of OpenBao and, after "omen backup setup", an encrypted archive of this machine's files.
It then deletes the backups in this directory that are older than two weeks, except for the newest complete
one, and thins those that changes have caused. To save a backup as the nightly job does, run "systemctl start omen-backup.service".`
}

// Run saves the backup.
func (c *backupRunCommand) Run(s *session) (err error) {
	job := backup.Job{
		Connect: func() *openbao.Client { return openbao.Connect(s.ctx) },
		CAFile:  openbao.CAFileVariable(),
		CopyTo:  c.Copy,
		Output:  s.stderr,
		Now:     time.Now(),
	}
	if job.Machine, err = thisMachine(); err != nil {
		return err
	}
	if job.Dir, err = os.Getwd(); err != nil {
		return err
	}
	result, err := job.Run(s.ctx)
	showErr := showResult(s, result, func(w io.Writer, result backup.Result) {
		printEach(w, "saved %s\n", result.Files)
		printEach(w, "note: the backup lacks %s\n", result.LeftOut)
	})
	if err != nil {
		return err
	}
	return showErr
}

type backupDecryptCommand struct {
	Archive string `arg:"" placeholder:"FILE" help:"The .zip file of a backup."`
}

// Help returns the long description for "omen backup decrypt --help".
func (*backupDecryptCommand) Help() string {
	return `Use it to get single files back, or for a machine that "omen-setup restore" cannot restore. It needs an
administrator's token, because OpenBao has the key. The output has private keys and tokens.`
}

// Run prints the tar file. It checks the whole archive first, because a pipe cannot take anything back.
func (c *backupDecryptCommand) Run(s *session) error {
	b, err := backup.Open(c.Archive)
	if err != nil {
		return err
	}
	if b.ArchivePath == "" {
		return fmt.Errorf("%w: %s is a plain snapshot, which has no files", errUsage, c.Archive)
	}
	bao := openbao.Connect(s.ctx)
	if err := b.Decrypt(bao, io.Discard); err != nil {
		return err
	}
	return b.Decrypt(bao, s.stdout)
}
