// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"funlab.casa/omen/internal/operator/backup"
	"funlab.casa/omen/internal/operator/openbao"
	"funlab.casa/omen/internal/util/safefs"
)

// An Operator is the person at the terminal.
type Operator interface {
	Say(format string, args ...any)
	Ask(question string) (string, error)
	// AskSecret does not show the answer, and never returns an empty one.
	AskSecret(question string) (string, error)
	// Confirm returns an error unless the operator agrees.
	Confirm(question string) error
}

// A Restore restores one backup on this machine.
type Restore struct {
	backup.Machine
	Backup      *backup.Backup
	IsRehearsal bool
	Operator    Operator
	TokenFile   string // gets the operator's token

	ServerProgram, ServerUser string                      // OpenBao's program, and the user that runs it
	StartServer               func(context.Context) error // starts the machine's own OpenBao
	ConnectToLive             func() *openbao.Client      // for a machine without OpenBao

	secrets  secrets
	progress *progress
}

// Begin checks the backup, asks for a confirmation, and restores everything except Keylime's servers. If the
// backup has an OpenBao, it returns how to reach that on loopback. A rehearsal ends before the confirmation.
func (r *Restore) Begin(ctx context.Context) (endpoint Endpoint, err error) {
	if _, err := r.Check(); err != nil {
		return endpoint, err
	}
	if r.progress, err = readProgress(r.Machine); err != nil {
		return endpoint, err
	}
	if r.progress == nil {
		if err := r.prepare(ctx); err != nil || r.IsRehearsal {
			removeErr := os.RemoveAll(r.Path(stateDir))
			return endpoint, errors.Join(err, removeErr)
		}
	}
	if !r.progress.HasFiles {
		if err := r.placeMachineFiles(ctx); err != nil {
			return endpoint, err
		}
	}
	bao, endpoint, err := r.connect(ctx)
	if err != nil {
		return endpoint, err
	}
	bao, token, err := r.logIn(bao)
	if err != nil {
		return endpoint, err
	}
	if err := safefs.WriteFile(r.TokenFile, []byte(token), 0o600); err != nil {
		return endpoint, err
	}
	return endpoint, r.updateFleets(ctx, bao)
}

// prepare does everything up to the operator's confirmation, inside stateDir.
func (r *Restore) prepare(ctx context.Context) error {
	if err := os.RemoveAll(r.Path(stateDir)); err != nil { // an interrupted run has left only what this one makes again
		return err
	}
	if err := os.MkdirAll(r.Path(stateDir), 0o711); err != nil {
		return err
	}
	open := r.openSnapshot
	if r.Backup.SnapshotPath == "" {
		open = r.openWithLiveServer
	}
	if err := open(ctx); err != nil {
		return err
	}
	if r.IsRehearsal {
		return nil
	}
	if err := r.checkDataDir(); err != nil {
		return err
	}
	r.warn(time.Now())
	if err := r.Operator.Confirm("Restore this backup?"); err != nil {
		return err
	}
	r.progress = &progress{Version: progressVersion, BackupID: r.Backup.ID(), Manifest: r.Backup.Manifest, Started: time.Now()}
	return r.progress.save(r.Machine)
}

// openWithLiveServer decrypts the archive of a machine without OpenBao.
func (r *Restore) openWithLiveServer(context.Context) error {
	live, _, err := r.logIn(r.ConnectToLive())
	if err != nil {
		return err
	}
	return r.decrypt(live)
}

// openSnapshot fills loadedData, and checks the operator's secrets and the archive with a copy of that storage.
// The copy is thrown away, because OpenBao changes its storage to match its configuration and the time.
func (r *Restore) openSnapshot(ctx context.Context) error {
	r.Operator.Say("Loading the snapshot into a temporary OpenBao that has no network.")
	server, err := r.newStagingServer()
	if err != nil {
		return err
	}
	defer server.stop()
	empty, err := server.startEmpty(ctx)
	if err != nil {
		return err
	}
	if err := r.loadSnapshot(ctx, server, empty); err != nil {
		return err
	}
	bao, err := server.start(ctx)
	if err != nil {
		return err
	}
	if err := r.unseal(bao); err != nil {
		return err
	}
	if err := server.awaitActive(bao); err != nil {
		return err
	}
	if bao, _, err = r.logIn(bao); err != nil {
		return err
	}
	if r.IsRehearsal {
		return r.rehearse(bao)
	}
	return r.decrypt(bao)
}

// loadSnapshot loads the snapshot into an empty server, stops that server, and copies its storage to loadedData.
func (r *Restore) loadSnapshot(ctx context.Context, server *stagingServer, empty *openbao.Client) error {
	if err := r.Backup.LoadSnapshot(empty); err != nil {
		return err
	}
	// The server seals itself, because the snapshot has other keys.
	if err := await(empty, "load the snapshot", func(bao *openbao.Client) bool { return bao.SealStatus().Sealed }); err != nil {
		return server.explain(err)
	}
	server.stop()
	_, err := backup.RunProgram(ctx, "cp", "--archive", "--reflink=auto", server.dataDir(), r.Path(loadedData))
	return err
}

// decrypt writes filesArchive, which is empty for a plain snapshot.
func (r *Restore) decrypt(bao *openbao.Client) error {
	file, err := os.OpenFile(r.Path(filesArchive), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer file.Close()
	if r.Backup.ArchivePath != "" {
		if err := r.Backup.Decrypt(bao, file); err != nil {
			return err
		}
	}
	return file.Close()
}

// rehearse checks the backup's archive, and the newest archive of each other machine in its directory.
func (r *Restore) rehearse(bao *openbao.Client) error {
	r.Operator.Say("OpenBao is restored, and has accepted your unseal key and login.")
	if r.Backup.ArchivePath != "" {
		if err := r.Backup.Decrypt(bao, io.Discard); err != nil {
			return err
		}
	}
	r.describe(r.Backup, time.Now())
	others, err := r.Backup.OtherMachines()
	if err != nil {
		return err
	}
	isComplete := len(r.Backup.Manifest.Failed) == 0
	for _, path := range others {
		other, err := backup.Find(path)
		if err != nil {
			return err
		}
		if err := other.Decrypt(bao, io.Discard); err != nil {
			return err
		}
		r.describe(other, time.Now())
		isComplete = isComplete && len(other.Manifest.Failed) == 0
	}
	if !isComplete {
		return errors.New("the backup can be restored, but lacks the parts that its job could not save")
	}
	r.Operator.Say("The rehearsal has succeeded. This machine keeps nothing of the backup.")
	return nil
}

// connect returns a client without a token for the OpenBao that serves the site from now on.
func (r *Restore) connect(ctx context.Context) (*openbao.Client, Endpoint, error) {
	if r.progress.Manifest.OpenBao == nil {
		return r.ConnectToLive(), Endpoint{}, nil
	}
	endpoint, err := r.findEndpoint()
	if err != nil {
		return nil, endpoint, err
	}
	r.Operator.Say("Starting OpenBao.")
	if err := r.StartServer(ctx); err != nil {
		return nil, endpoint, err
	}
	bao := openbao.ConnectOnLoopback(ctx, endpoint.address(), endpoint.CAFile)
	if err := awaitListener(bao); err != nil {
		return nil, endpoint, err
	}
	if err := r.unseal(bao); err != nil {
		return nil, endpoint, err
	}
	return bao, endpoint, await(bao, "become active", (*openbao.Client).IsActive)
}

// StartService enables and starts openbao.service.
func StartService(ctx context.Context) error {
	if _, err := backup.RunProgram(ctx, "systemctl", "daemon-reload"); err != nil {
		return err
	}
	_, _ = backup.RunProgram(ctx, "systemctl", "reset-failed", "openbao.service") // fails if the unit has never run
	if _, err := backup.RunProgram(ctx, "systemctl", "enable", "--now", "openbao.service"); err != nil {
		return fmt.Errorf("start OpenBao with the restored %s: %w", backup.ServerConfigFile, err)
	}
	return nil
}

// isSameName compares host names without their domains.
func isSameName(a, b string) bool {
	a, _, _ = strings.Cut(a, ".")
	b, _, _ = strings.Cut(b, ".")
	return strings.EqualFold(a, b)
}
