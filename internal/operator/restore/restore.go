// SPDX-License-Identifier: Apache-2.0

package restore

import (
	"cmp"
	"context"
	"errors"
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
	IsInPlace   bool
	Operator    Operator
	TokenFile   string // gets the operator's token, on a machine with OpenBao

	ServerProgram, ServerUser string // OpenBao's program, and the user that runs it
	Server                    Server
	ConnectToLive             func() *openbao.Client // for a machine without OpenBao

	secrets  secrets
	progress *progress
	procDir  string // empty except in tests
}

// Begin checks the backup, asks for a confirmation, and restores everything except Keylime's servers. If the
// backup has an OpenBao, it returns how to reach that on this machine. A rehearsal ends before the confirmation.
func (r *Restore) Begin(ctx context.Context) (endpoint Endpoint, err error) {
	if _, err := r.Check(ctx); err != nil {
		return endpoint, err
	}
	if r.progress, err = readProgress(r.Machine); err != nil {
		return endpoint, err
	}
	if r.Backup.SnapshotPath == "" {
		return endpoint, r.restoreWithLiveServer(ctx)
	}
	if err := r.prepareOnce(func() error { return r.openSnapshot(ctx) }); err != nil || r.IsRehearsal {
		return endpoint, err
	}
	if err := r.placeOnce(ctx); err != nil {
		return endpoint, err
	}
	bao, endpoint, err := r.startServer(ctx)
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
	return endpoint, r.updateOpenBao(ctx, bao)
}

// restoreWithLiveServer places no file of the archive while it has a login. Whoever has stolen the machine's key
// can forge an archive, and must not get an administrator's token with it.
func (r *Restore) restoreWithLiveServer(ctx context.Context) error {
	if r.progress == nil || !r.progress.HasFleets {
		err := r.withLogin(r.ConnectToLive(), func(live *openbao.Client) error {
			if err := r.prepareOnce(func() error { return r.decrypt(live) }); err != nil {
				return err
			}
			if _, err := r.SetUp(live); err != nil {
				return err
			}
			defer live.RequestBackup()
			return r.updateOpenBao(ctx, live)
		})
		if err != nil {
			return err
		}
	}
	return r.placeOnce(ctx)
}

// prepareOnce leaves nothing behind unless the operator has confirmed.
func (r *Restore) prepareOnce(open func() error) error {
	if r.progress != nil {
		return nil
	}
	err := r.prepare(open)
	if err != nil || r.IsRehearsal {
		removeErr := os.RemoveAll(r.Path(stateDir))
		return errors.Join(err, removeErr)
	}
	return nil
}

// prepare does everything up to the operator's confirmation, inside stateDir.
func (r *Restore) prepare(open func() error) error {
	if err := os.RemoveAll(r.Path(stateDir)); err != nil { // an interrupted run has left only what this one makes again
		return err
	}
	if err := os.MkdirAll(r.Path(stateDir), 0o711); err != nil {
		return err
	}
	if err := open(); err != nil {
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
	r.progress = &progress{Version: progressVersion, BackupID: r.Backup.ID(), Manifest: r.Backup.Manifest, Started: time.Now(), IsInPlace: r.IsInPlace}
	return r.progress.save(r.Machine)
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
	if err := r.decrypt(bao); err != nil {
		return err
	}
	return r.verifyPlainSnapshot(bao)
}

// verifyPlainSnapshot must be the last use of the temporary OpenBao. An archive's signature covers its snapshot.
func (r *Restore) verifyPlainSnapshot(bao *openbao.Client) error {
	if r.Backup.ArchivePath != "" {
		return nil
	}
	return r.Backup.VerifySnapshot(bao)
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
	if r.IsRehearsal {
		return nil
	}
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
	switch {
	case r.Backup.ArchivePath == "":
	case r.IsInPlace: // Keylime's databases would only fill the disk
		err = keepGroup(file, backup.MachineFiles, func(w io.Writer) error { return r.Backup.Decrypt(bao, w) })
	default:
		err = r.Backup.Decrypt(bao, file)
	}
	return cmp.Or(err, file.Close())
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
	if err := r.verifyPlainSnapshot(bao); err != nil {
		return err
	}
	if !isComplete {
		return errors.New("the backup can be restored, but lacks the parts that its job could not save")
	}
	r.Operator.Say("The rehearsal has succeeded. This machine keeps nothing of the backup.")
	return nil
}

// startServer returns a client without a token for the restored OpenBao, once that is active.
func (r *Restore) startServer(ctx context.Context) (*openbao.Client, Endpoint, error) {
	endpoint, err := r.findEndpoint()
	if err != nil {
		return nil, endpoint, err
	}
	r.Operator.Say("Starting OpenBao.")
	if err := r.Server.Start(ctx); err != nil {
		return nil, endpoint, err
	}
	bao := endpoint.connect(ctx)
	if err := awaitListener(bao); err != nil {
		return nil, endpoint, err
	}
	if err := r.tryAutoUnseal(ctx, bao); err != nil {
		return nil, endpoint, err
	}
	if err := r.unseal(bao); err != nil {
		return nil, endpoint, err
	}
	return bao, endpoint, await(bao, "become active", (*openbao.Client).IsActive)
}

// isSameName compares host names without their domains.
func isSameName(a, b string) bool {
	a, _, _ = strings.Cut(a, ".")
	b, _, _ = strings.Cut(b, ".")
	return strings.EqualFold(a, b)
}
