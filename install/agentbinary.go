// SPDX-License-Identifier: Apache-2.0

package install

import (
	"bufio"
	"bytes"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
)

// payloadKeyOption is an option that rust-keylime gained when it stopped using its TLS key for payloads.
// That is the change that lets it use an EC key. The agent has no flag that prints its version.
const payloadKeyOption = "payload_key_password"

// maxAgentSize allows for a debug build.
const maxAgentSize = 1 << 30

// hasPayloadKeyOption examines the first of the executables that exists and is named like the agent.
func hasPayloadKeyOption(root string, executables []string) bool {
	for _, name := range executables {
		if !strings.Contains(filepath.Base(name), "keylime") {
			continue // a wrapper, such as env
		}
		if file, err := os.OpenFile(filepath.Join(root, name), os.O_RDONLY|syscall.O_NONBLOCK, 0); err == nil {
			defer file.Close()
			return streamContains(io.LimitReader(file, maxAgentSize), payloadKeyOption)
		}
	}
	return false
}

// streamContains searches in constant memory.
func streamContains(r io.Reader, text string) bool {
	buffered := bufio.NewReaderSize(r, 64<<10)
	for {
		window, err := buffered.Peek(buffered.Size())
		if found := bytes.Contains(window, []byte(text)); found || err != nil {
			return found
		}
		_, _ = buffered.Discard(len(window) - len(text)) // the bytes are buffered
	}
}
