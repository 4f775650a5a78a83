// SPDX-License-Identifier: Apache-2.0

package unitgen

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"funlab.casa/omen/internal/host/config"
)

// Program is the generator's name, by which the agent's program knows that it is
// meant.
const Program = "omen-agent-generator"

// Main is the generator: args are the folders that systemd gives it, of which the
// first is written to. It has no exit code, so that it cannot keep a system from
// booting; what is wrong is said in the kernel's log, or to stderr.
func Main(args []string, stderr io.Writer) {
	if err := generate(args, config.DefaultPath, "/", pathExists); err != nil {
		logError(err, stderr)
	}
}

func pathExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// generate writes the drop-ins of the configuration, for a host whose units lie below
// root. Without a configuration there is nothing to write: the units do not start.
func generate(args []string, path, root string, exists func(path string) bool) error {
	if len(args) != 1 && len(args) != 3 { // systemd.generator(7)
		return errors.New("usage: " + Program + " NORMAL-DIR [EARLY-DIR LATE-DIR]")
	}
	c, err := config.Read(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	p, planErr := makePlan(c, exists)
	errs := []error{planErr}
	if len(p.consumers) > 0 {
		p.resolveOrdering(root)
	}
	for _, e := range p.early {
		errs = append(errs, errors.New(e.String()))
	}
	for _, d := range append(p.dropIns(), pushAgentDropIns(c, root)...) {
		errs = append(errs, d.write(args[0]))
	}
	for _, comp := range p.companions {
		errs = append(errs, comp.dropIn().write(args[0]))
	}
	return errors.Join(errs...)
}

func (d dropIn) write(dir string) error {
	path := filepath.Join(dir, d.name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(d.text), 0o644) //nolint:gosec // units are public
}

// logError writes one line to the kernel's log, which is there before the journal.
func logError(err error, stderr io.Writer) {
	line := Program + ": " + strings.ReplaceAll(err.Error(), "\n", "; ")
	if file, kmsgErr := os.OpenFile("/dev/kmsg", os.O_WRONLY, 0); kmsgErr == nil {
		_, kmsgErr = fmt.Fprintf(file, "<4>%s\n", line)
		if errors.Join(kmsgErr, file.Close()) == nil {
			return
		}
	}
	fmt.Fprintln(stderr, line)
}
