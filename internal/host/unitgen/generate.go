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

	"funlab.casa/omen/internal/shared/config"
	"funlab.casa/omen/internal/util/safefs"
)

// GeneratorName is the name of the generator's executable. omen-agent acts as the generator when it
// is invoked under this name.
const GeneratorName = "omen-agent-generator"

// Main runs the generator. args are the output directories that systemd passes, and Main writes
// only to the first. It returns no exit code, so that it cannot prevent a system from booting. It
// logs errors to the kernel log, or to stderr if that fails.
func Main(args []string, stderr io.Writer) {
	if err := generate(args, config.DefaultPath, "/", pathExists); err != nil {
		logError(err, stderr)
	}
}

func pathExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// generate writes the drop-ins for the configuration at path, using the unit files below root. It
// writes nothing if the configuration does not exist, because the agent's units do not start in
// that case.
func generate(args []string, path, root string, exists func(path string) bool) error {
	if len(args) != 1 && len(args) != 3 { // see systemd.generator(7)
		return errors.New("usage: " + GeneratorName + " NORMAL-DIR [EARLY-DIR LATE-DIR]")
	}
	c, err := config.ReadOrFallBack(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	p, planErr := makePlan(c, exists)
	errs := []error{planErr}
	if len(p.consumers) > 0 || p.holdsBoot {
		p.resolveOrdering(root)
	}
	for _, e := range p.earlyUnits {
		errs = append(errs, errors.New(e.String()))
	}
	for _, d := range append(p.dropIns(), pushAgentDropIns(c, root)...) {
		errs = append(errs, d.write(args[0]))
	}
	for _, comp := range p.companions {
		errs = append(errs, comp.dropIn().write(args[0]))
	}
	errs = append(errs, writeDelay(args[0], c, root))
	return errors.Join(errs...)
}

func (d dropIn) write(dir string) error {
	path := filepath.Join(dir, d.name)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return safefs.WriteFile(path, []byte(d.text), 0o644) // systemd would load a partial file
}

// logError writes err as one line to the kernel log, which is available before the journal starts.
// It falls back to stderr.
func logError(err error, stderr io.Writer) {
	line := GeneratorName + ": " + strings.ReplaceAll(err.Error(), "\n", "; ")
	if file, kmsgErr := os.OpenFile("/dev/kmsg", os.O_WRONLY, 0); kmsgErr == nil {
		_, kmsgErr = fmt.Fprintf(file, "<4>%s\n", line)
		if errors.Join(kmsgErr, file.Close()) == nil {
			return
		}
	}
	fmt.Fprintln(stderr, line)
}
