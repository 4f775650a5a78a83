// SPDX-License-Identifier: Apache-2.0

package tpm

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/google/go-tpm/tpm2"
	"golang.org/x/sys/unix"

	"funlab.casa/omen/internal/util/safefs"
)

// A handleTracker lists what this connection has loaded: objects and sessions. The
// kernel's resource manager flushes them when a program ends, however it ends; an
// emulator's socket and /dev/tpm0 do not. A nil ledger keeps no book.
//
// On a unix socket the list is also in the file that locks it. A program that is
// killed leaves it there for the next one of ours, which flushes. What remains is
// the command that was under way: nobody learned the handle that it gave.
type handleTracker struct {
	handles  []tpm2.TPMHandle
	deviceID string // which TPM it is of, as deviceID says
	path     string // of the list; empty where it is in memory alone
}

// openHandleTracker begins the list of a device that was opened, and gives what a killed
// program had on it.
func openHandleTracker(device string) (tracker *handleTracker, orphans []tpm2.TPMHandle) {
	if strings.HasPrefix(device, "/dev/tpmrm") {
		return nil, nil
	}
	tracker = &handleTracker{}
	if socket, ok := strings.CutPrefix(device, "unix:"); ok {
		tracker.deviceID, tracker.path = deviceID(socket), lockPath(socket)
		orphans = tracker.read()
		tracker.handles = slices.Clone(orphans)
	}
	return tracker, orphans
}

// deviceID tells the TPM that listens now from the one that listened here before
// the emulator was started again: that one's handles are gone with it.
func deviceID(socket string) string {
	var stat unix.Stat_t
	if err := unix.Stat(socket, &stat); err != nil {
		return ""
	}
	return fmt.Sprintf("%d:%d:%d.%09d", stat.Dev, stat.Ino, stat.Ctim.Sec, stat.Ctim.Nsec)
}

// checkRegularSingleLink refuses what is not a file with one name. Whoever may write the socket's folder
// could put a pipe there, which is waited for, or a second name of a file that is not
// theirs.
func checkRegularSingleLink(info os.FileInfo) error {
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || !info.Mode().IsRegular() || stat.Nlink != 1 {
		return fmt.Errorf("%s is not a file with one name", info.Name())
	}
	return nil
}

// maxTrackerFileSize bounds the file: a TPM has some three objects and three sessions.
const maxTrackerFileSize = 1 << 10

// read gives the handles on the list, if it is of this TPM.
func (h *handleTracker) read() (handles []tpm2.TPMHandle) {
	data, _, err := safefs.ReadVetted(h.path, maxTrackerFileSize, checkRegularSingleLink)
	fields := strings.Fields(string(data))
	if err != nil || len(fields) == 0 || fields[0] != h.deviceID {
		return nil
	}
	for _, field := range fields[1:] {
		if handle, err := strconv.ParseUint(field, 16, 32); err == nil && isFlushable(tpm2.TPMHandle(handle)) {
			handles = append(handles, tpm2.TPMHandle(handle))
		}
	}
	return handles
}

// write keeps the list. It is not synced: a power cut empties the TPM as well. A
// disk that is full costs no more than the help of the next program.
func (h *handleTracker) write() {
	if h.path == "" {
		return
	}
	data := []byte(h.deviceID + "\n")
	for _, handle := range h.handles {
		data = fmt.Appendf(data, "%08x\n", uint32(handle))
	}
	_ = safefs.OverwriteVetted(h.path, data, checkRegularSingleLink)
}

// newestFirst gives what is loaded, what was loaded last first.
func (h *handleTracker) newestFirst() []tpm2.TPMHandle {
	handles := slices.Clone(h.handles)
	slices.Reverse(handles)
	return handles
}

// update learns from a command and its response what is loaded now.
func (h *handleTracker) update(command, response []byte) {
	if h == nil || len(command) < headerSize || binary.BigEndian.Uint32(response[6:headerSize]) != uint32(tpm2.TPMRCSuccess) {
		return
	}
	before := slices.Clone(h.handles)
	switch tpm2.TPMCC(binary.BigEndian.Uint32(command[6:headerSize])) {
	case tpm2.TPMCCCreatePrimary, tpm2.TPMCCCreateLoaded, tpm2.TPMCCLoad, tpm2.TPMCCContextLoad, tpm2.TPMCCStartAuthSession:
		h.handles = append(h.handles, flushableHandleIn(response)...)
	case tpm2.TPMCCFlushContext:
		h.remove(flushableHandleIn(command)...)
	}
	h.remove(endedSessions(command)...)
	if !slices.Equal(before, h.handles) {
		h.write()
	}
}

// removeAndWrite takes handles off the list.
func (h *handleTracker) removeAndWrite(flushed []tpm2.TPMHandle) {
	if len(flushed) == 0 {
		return
	}
	h.remove(flushed...)
	h.write()
}

func (h *handleTracker) remove(flushed ...tpm2.TPMHandle) {
	h.handles = slices.DeleteFunc(h.handles, func(handle tpm2.TPMHandle) bool { return slices.Contains(flushed, handle) })
}

// flushableHandleIn is the handle after the header of a command or response, where one is
// that can be flushed.
func flushableHandleIn(buffer []byte) []tpm2.TPMHandle {
	if len(buffer) < headerSize+4 {
		return nil
	}
	handle := tpm2.TPMHandle(binary.BigEndian.Uint32(buffer[headerSize:]))
	if !isFlushable(handle) {
		return nil
	}
	return []tpm2.TPMHandle{handle}
}

// isFlushable says whether a handle is one that FlushContext takes: of a transient
// object or a session (TPM 2.0 part 2, section 7.2).
func isFlushable(handle tpm2.TPMHandle) bool {
	switch tpm2.TPMHT(handle >> 24) {
	case tpm2.TPMHTTransient, tpm2.TPMHTHMACSession, tpm2.TPMHTPolicySession:
		return true
	}
	return false
}

// endedSessions lists the sessions in a command's authorisation area that do not
// go on after it, by their attribute continueSession (TPM 2.0 part 1, section 18,
// and part 2, section 8.4).
func endedSessions(command []byte) (ended []tpm2.TPMHandle) {
	const tagSessions, continueSession = 0x8002, 1
	if binary.BigEndian.Uint16(command) != tagSessions {
		return nil
	}
	for area := bytes.NewBuffer(authorizationArea(command)); area.Len() >= 9; {
		handle := tpm2.TPMHandle(binary.BigEndian.Uint32(area.Next(4)))
		area.Next(readTPM2BSize(area)) // nonce
		attributes := area.Next(1)
		area.Next(readTPM2BSize(area)) // HMAC or password
		if isFlushable(handle) && len(attributes) == 1 && attributes[0]&continueSession == 0 {
			ended = append(ended, handle)
		}
	}
	return ended
}

// readTPM2BSize takes the size in front of a TPM2B.
func readTPM2BSize(buffer *bytes.Buffer) int {
	size := buffer.Next(2)
	if len(size) < 2 {
		return 0
	}
	return int(binary.BigEndian.Uint16(size))
}

// authorizationArea finds the authorisation area of a command with sessions: its size
// comes after at most three handles, each of which is a larger number than any
// size.
func authorizationArea(command []byte) []byte {
	for rest := command[headerSize:]; len(rest) >= 4; rest = rest[4:] {
		size := binary.BigEndian.Uint32(rest)
		if uint64(size) <= uint64(len(rest)-4) {
			return rest[4 : 4+size]
		}
	}
	return nil
}

// flushOrphans flushes what a killed program had loaded. What is not there any more
// somebody else has flushed.
func (t *TPM) flushOrphans(ctx context.Context, orphans []tpm2.TPMHandle) error {
	for _, handle := range orphans {
		_, err := tpm2.FlushContext{FlushHandle: handle}.Execute(t.transport(ctx))
		if err != nil && !errors.Is(err, tpm2.TPMRCHandle) {
			return fmt.Errorf("flush 0x%08x, which a killed program left: %w", uint32(handle), err)
		}
	}
	t.conn.tracker.removeAndWrite(orphans)
	return nil
}
