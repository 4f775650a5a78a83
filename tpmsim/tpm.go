// SPDX-License-Identifier: Apache-2.0

package tpmsim

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"
)

// Options configures how a device is started. The zero value is suitable for tests.
type Options struct {
	// Dir is the directory for the sockets and the log. If it is empty, Start creates a directory
	// in /tmp, and Stop removes it. The path must be short, because a socket path must be less than
	// 108 bytes long.
	Dir string
	// Detach lets swtpm outlive the process that starts it. By default, swtpm is killed when its
	// parent exits.
	Detach bool
}

// A TPM is a running device. It is safe for concurrent use. It implements
// [github.com/google/go-tpm/tpm2/transport.TPM], and opens a new connection for each command.
//
// swtpm serves one connection at a time. Methods that send commands therefore wait up to 10 seconds
// for the program under test to disconnect.
type TPM struct {
	state   *State
	options Options
	dir     string
	process *process

	mu     sync.Mutex
	leaked []tpm2.TPMHandle
}

// maxSocketPath is sizeof(sun_path) on Linux, including the terminating NUL.
const maxSocketPath = 108

// Start powers the device on with TPM2_Startup(CLEAR), and returns once it responds to commands. A
// State cannot be started twice at the same time, because swtpm locks its directory.
func (s *State) Start(options Options) (*TPM, error) {
	dir, err := makeSocketDir(options.Dir)
	if err != nil {
		return nil, err
	}
	t := &TPM{state: s, options: options, dir: dir}
	err = t.checkPaths()
	if err == nil {
		err = t.boot(0)
	}
	if err != nil {
		removeErr := t.cleanSocketDir()
		return nil, errors.Join(fmt.Errorf("start TPM: %w", err), removeErr)
	}
	return t, nil
}

// checkPaths rejects paths that swtpm cannot handle: socket paths that are too long, and paths with
// a comma, which separates swtpm's options.
func (t *TPM) checkPaths() error {
	if len(t.controlSocket()) >= maxSocketPath {
		return fmt.Errorf("socket path %s has %d bytes or more", t.controlSocket(), maxSocketPath)
	}
	if strings.Contains(t.dir+t.state.dir, ",") {
		return fmt.Errorf("comma in %s or %s", t.dir, t.state.dir)
	}
	return nil
}

func makeSocketDir(dir string) (string, error) {
	if dir == "" {
		return os.MkdirTemp("/tmp", "tpm")
	}
	dir, err := filepath.Abs(dir)
	if err != nil {
		return "", err
	}
	return dir, os.MkdirAll(dir, 0o700)
}

// Socket returns the path of the data socket, which carries raw TPM commands. The control socket
// has the same path with a .ctrl suffix, as the TSS's swtpm TCTI expects.
func (t *TPM) Socket() string { return filepath.Join(t.dir, "tpm") }

func (t *TPM) controlSocket() string { return t.Socket() + ".ctrl" }

// Device returns the socket as a device name for omen-agent's configuration, in the format
// unix:PATH.
func (t *TPM) Device() string { return "unix:" + t.Socket() }

// Log returns the path of swtpm's log file.
func (t *TPM) Log() string { return filepath.Join(t.dir, "log") }

// State returns the device's on-disk state.
func (t *TPM) State() *State { return t.state }

// Pid returns the process ID of swtpm, or 0 after Stop. Reboot changes it.
func (t *TPM) Pid() int {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.process == nil {
		return 0
	}
	return t.process.pid
}

// Reboot power-cycles the TPM. This resets the PCRs, discards loaded objects, increments resetCount
// and breaks open connections. [TPM.Leaks] still reports the handles that were loaded before the
// reboot.
func (t *TPM) Reboot() error { return t.reboot(0) }

func (t *TPM) reboot(locality byte) error {
	if err := t.powerOff(); err != nil {
		return fmt.Errorf("reboot TPM: %w", err)
	}
	if err := t.boot(locality); err != nil {
		return fmt.Errorf("reboot TPM: %w", err)
	}
	return nil
}

// Stop powers the device off and removes its sockets, but keeps its state. Further calls do
// nothing.
func (t *TPM) Stop() error {
	if t.Pid() == 0 {
		return nil
	}
	powerErr := t.powerOff()
	removeErr := t.cleanSocketDir()
	return errors.Join(powerErr, removeErr)
}

// Freeze suspends swtpm with SIGSTOP, to simulate a TPM that hangs. Connections stay open.
// [TPM.Thaw] resumes it.
func (t *TPM) Freeze() error { return syscall.Kill(t.Pid(), syscall.SIGSTOP) }

// Thaw resumes swtpm after [TPM.Freeze].
func (t *TPM) Thaw() error { return syscall.Kill(t.Pid(), syscall.SIGCONT) }

// Leaks returns the handles of all transient objects, loaded sessions and saved sessions in the
// TPM. It also includes the handles that were present at any earlier power-off. A well-behaved
// program leaves no handles behind.
func (t *TPM) Leaks() ([]tpm2.TPMHandle, error) {
	t.mu.Lock()
	result := slices.Clone(t.leaked)
	running := t.process != nil
	t.mu.Unlock()
	if !running {
		return result, nil
	}
	loaded, err := t.loadedHandles()
	return append(result, loaded...), err
}

func (t *TPM) loadedHandles() ([]tpm2.TPMHandle, error) {
	var result []tpm2.TPMHandle
	for _, kind := range []tpm2.TPMHT{tpm2.TPMHTTransient, tpm2.TPMHTLoadedSession, tpm2.TPMHTSavedSession} {
		response, err := tpm2.GetCapability{
			Capability:    tpm2.TPMCapHandles,
			Property:      uint32(kind) << 24,
			PropertyCount: 64,
		}.Execute(t)
		if err != nil {
			return nil, fmt.Errorf("list TPM handles: %w", err)
		}
		handles, err := response.CapabilityData.Data.Handles()
		if err != nil {
			return nil, fmt.Errorf("list TPM handles: %w", err)
		}
		result = append(result, handles.Handle...)
	}
	return result, nil
}

// boot starts swtpm and waits until it responds. It sends TPM2_Startup from the given locality,
// which is normally 0, or 3 for firmware with an H-CRTM.
func (t *TPM) boot(locality byte) error {
	process, err := launch(t, locality == 0)
	if err != nil {
		return err
	}
	if err := t.startup(process, locality); err != nil {
		terminateErr := process.terminate()
		removeErr := t.removeSocketFiles()
		return errors.Join(err, terminateErr, removeErr)
	}
	t.mu.Lock()
	t.process = process
	t.mu.Unlock()
	return nil
}

func (t *TPM) startup(process *process, locality byte) error {
	if err := process.waitForSocket(t.Socket()); err != nil {
		return err
	}
	if locality != 0 {
		if err := t.startupAtLocality(locality); err != nil {
			return err
		}
	}
	// swtpm does not persist the new resetCount until it receives another command.
	_, err := tpm2.ReadClock{}.Execute(t)
	return err
}

func (t *TPM) startupAtLocality(locality byte) error {
	if err := t.setLocality(locality); err != nil {
		return err
	}
	if _, err := (tpm2.Startup{StartupType: tpm2.TPMSUClear}).Execute(t); err != nil {
		return err
	}
	return t.setLocality(0)
}

// setLocality sends CMD_SET_LOCALITY (5) and the locality byte on swtpm's control socket. The
// response is a four-byte result code.
func (t *TPM) setLocality(locality byte) error {
	response, err := exchange(t.controlSocket(), []byte{0, 0, 0, 5, locality}, func(connection net.Conn) ([]byte, error) {
		result := make([]byte, 4)
		_, err := readFull(connection, result)
		return result, err
	})
	if err != nil {
		return fmt.Errorf("set locality: %w", err)
	}
	if !bytes.Equal(response, make([]byte, 4)) {
		return fmt.Errorf("set locality: swtpm answers %x", response)
	}
	return nil
}

// powerOff records the loaded handles for Leaks, and terminates swtpm.
func (t *TPM) powerOff() error {
	t.mu.Lock()
	process := t.process
	t.mu.Unlock()
	if process == nil {
		return errors.New("the TPM is off")
	}
	if err := t.Thaw(); err != nil {
		return fmt.Errorf("thaw TPM: %w", err)
	}
	loaded, err := t.loadedHandles()
	t.mu.Lock()
	t.leaked = append(t.leaked, loaded...)
	t.process = nil
	t.mu.Unlock()
	terminateErr := process.terminate()
	removeErr := t.removeSocketFiles()
	return errors.Join(err, terminateErr, removeErr)
}

// startTimeout limits the time that swtpm may take to start on a busy machine. On an idle machine
// it takes 5 to 20 ms.
const startTimeout = 20 * time.Second

func (t *TPM) removeSocketFiles() error {
	socketErr := removeFile(t.Socket())
	controlErr := removeFile(t.controlSocket())
	return errors.Join(socketErr, controlErr)
}

func removeFile(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

func (t *TPM) cleanSocketDir() error {
	if t.options.Dir == "" {
		return os.RemoveAll(t.dir)
	}
	socketsErr := t.removeSocketFiles()
	lockErr := removeFile(t.Socket() + ".lock") // omen-agent creates this lock file
	return errors.Join(socketsErr, lockErr)
}
