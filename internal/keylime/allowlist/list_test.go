// SPDX-License-Identifier: Apache-2.0

package allowlist

import (
	"maps"
	"strings"
	"testing"

	"funlab.casa/omen/internal/testutil/must"
)

var testDigest = strings.Repeat("a", 64)

// listOf returns a list with testDigest for each path.
func listOf(paths ...string) List {
	list := List{}
	for _, path := range paths {
		list[Entry{Path: path, Digest: testDigest}] = true
	}
	return list
}

func TestCodeNeedsNoExecutePermission(t *testing.T) {
	for path, content := range map[string]string{"/fuse.ko.xz": "\xfd7zXZ", "/hook": "#!/bin/sh", "/lib.so": "\x7fELF", "/boot/vmlinuz-6.1": "MZ"} {
		if must.Get(HashProgram(path, 0o644, strings.NewReader(content)))(t) == "" {
			t.Errorf("%s is not a program", path)
		}
	}
	if digest := must.Get(HashProgram("/data", 0o644, strings.NewReader("data")))(t); digest != "" {
		t.Errorf("a data file has the digest %s", digest)
	}
}

func TestKernelsAreAllowedForKexec(t *testing.T) {
	for _, path := range []string{"/boot/vmlinuz-6.1", "/usr/lib/modules/6.1/vmlinuz"} {
		list := List{}
		must.OK(t, list.Add(testDigest, path))
		if !maps.Equal(list, listOf(path, "memfd:kernel", "/boot/vmlinuz-6.1")) {
			t.Errorf("got:\n%s", list.Encode())
		}
	}
}

func TestDamagedListIsNotDecoded(t *testing.T) {
	line := testDigest + "  /usr/bin/tool\n"
	for _, text := range []string{line[:70], line[1:], line + "\n", "A" + line[1:], testDigest + "  \n", testDigest + "  /a\r\n", "\x00\x00\x00"} {
		if list, err := DecodeList([]byte(text)); err == nil {
			t.Errorf("%q is decoded as %v", text, list)
		}
	}
}

func FuzzDecodeList(f *testing.F) {
	f.Add(listOf("/usr/bin/été", "memfd:kernel").Encode())
	f.Add([]byte(testDigest + "   a  b\n"))
	f.Fuzz(func(t *testing.T, data []byte) {
		list, err := DecodeList(data)
		if err != nil {
			return
		}
		if again, err := DecodeList(list.Encode()); err != nil || !maps.Equal(again, list) {
			t.Errorf("%v becomes %v: %v", list, again, err)
		}
	})
}
