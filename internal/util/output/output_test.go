// SPDX-License-Identifier: Apache-2.0

package output

import (
	"errors"
	"io"
	"strings"
	"syscall"
	"testing"
)

// brieflyFullDisk fails only its second write.
type brieflyFullDisk struct {
	text   strings.Builder
	writes int
}

func (d *brieflyFullDisk) Write(p []byte) (int, error) {
	d.writes++
	if d.writes == 2 {
		return 0, syscall.ENOSPC
	}
	return d.text.Write(p)
}

func TestWriterDefersItsErrorAndLeavesNoGap(t *testing.T) {
	disk := new(brieflyFullDisk)
	w := NewWriter(disk)
	for _, line := range []string{"one\n", "two\n", "three\n"} {
		if _, err := io.WriteString(w, line); err != nil {
			t.Errorf("%q: %v", line, err)
		}
	}
	var reported error
	code := w.Finish(func(err error) int {
		reported = err
		return 1
	})
	if code != 1 || !errors.Is(reported, syscall.ENOSPC) || disk.text.String() != "one\n" {
		t.Errorf("exit code %d, error %v, output %q", code, reported, disk.text.String())
	}
}
