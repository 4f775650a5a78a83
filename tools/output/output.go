// SPDX-License-Identifier: Apache-2.0

package output

import (
	"bytes"
	"context"
	"crypto/sha256"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"funlab.casa/omen/tools/program"
	"funlab.casa/omen/tools/signing"
)

// Options holds the parsed command line of a build.
type Options struct {
	Version   string       // validated semantic version with a leading "v"
	Date      time.Time    // timestamp for all generated files
	SourceDir string       // root of the source tree
	OutDir    string       // directory to write the files to
	Key       *signing.Key // nil for an unsigned build
}

// Main calls [Run] with the process's arguments. If that fails, it prints the error and exits with
// status 1.
func Main(name string, build func(context.Context, Options) error) {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	defer stop()
	if err := Run(ctx, name, os.Args[1:], build); err != nil {
		fmt.Fprintf(os.Stderr, "%s: error: %v\n", name, err)
		stop()
		os.Exit(1)
	}
}

// Run parses and validates args, and calls build with the result.
func Run(ctx context.Context, name string, args []string, build func(context.Context, Options) error) (err error) {
	var o Options
	flags := flag.NewFlagSet(name, flag.ContinueOnError)
	flags.StringVar(&o.Version, "version", "", "version of what is made, a semantic version with v")
	flags.StringVar(&o.SourceDir, "source", "..", "the checkout")
	flags.StringVar(&o.OutDir, "out", "../dist/out", "the folder to write to")
	keyFile := flags.String("key", "", "file with the OpenPGP key to sign with")
	passphraseFile := flags.String("passphrase-file", "", "file with the passphrase of that key")
	if err := flags.Parse(args); err != nil {
		return err
	}
	if err := program.CheckVersion(o.Version); err != nil {
		return err
	}
	if o.Date, err = program.SourceDate(ctx, o.SourceDir, os.Getenv("SOURCE_DATE_EPOCH")); err != nil {
		return err
	}
	if o.Key, err = signing.Load(*keyFile, *passphraseFile); err != nil {
		return err
	}
	return build(ctx, o)
}

// Clear creates the output directory and removes the results of an earlier run from it: the given
// files, and the checksum files of any version.
func (o Options) Clear(files []string, checksumPrefix string) error {
	if err := os.MkdirAll(o.OutDir, 0o755); err != nil {
		return err
	}
	old, err := filepath.Glob(filepath.Join(o.OutDir, checksumPrefix+"v*.txt*")) // also matches the .sig file
	if err != nil {
		return err
	}
	for _, file := range append(files, old...) {
		if err := os.Remove(file); err != nil {
			return err
		}
	}
	return nil
}

// Write writes a world-readable file to the output directory.
func (o Options) Write(name string, content []byte) error {
	return os.WriteFile(filepath.Join(o.OutDir, name), content, 0o644) //nolint:gosec // release files are public
}

// WriteChecksums writes the SHA-256 of files in the format that `sha256sum -c` reads. If a key is
// set, it also signs the list.
func (o Options) WriteChecksums(files []string, checksumPrefix string) error {
	var out bytes.Buffer
	for _, file := range files {
		content, err := os.ReadFile(file)
		if err != nil {
			return err
		}
		fmt.Fprintf(&out, "%x  %s\n", sha256.Sum256(content), filepath.Base(file))
	}
	name := checksumPrefix + o.Version + ".txt"
	if err := o.Write(name, out.Bytes()); err != nil {
		return err
	}
	return o.WriteSignature(name, out.Bytes())
}

// WriteSignature writes the detached signature of a file to NAME.sig, if there is a key.
func (o Options) WriteSignature(name string, content []byte) error {
	if o.Key == nil {
		return nil
	}
	signature, err := o.Key.Sign(bytes.NewReader(content))
	if err != nil {
		return fmt.Errorf("sign %s: %w", name, err)
	}
	return o.Write(name+".sig", signature)
}
