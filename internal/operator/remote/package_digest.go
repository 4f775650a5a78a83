// SPDX-License-Identifier: Apache-2.0

package remote

import (
	"archive/tar"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"strings"

	"funlab.casa/omen/internal/util/sysquery"
	"funlab.casa/omen/internal/util/termsafe"
)

// agentPath is the path at which the packages install omen-agent.
const agentPath = "/usr/bin/omen-agent"

var errNoAgentInPackage = errors.New("the package does not contain " + agentPath)

// agentDigest returns the SHA-256 of the omen-agent binary in the package.
func (p *Package) agentDigest(ctx context.Context) (string, error) {
	file, err := os.Open(p.File)
	if err != nil {
		return "", err
	}
	defer file.Close()
	if p.format == "rpm" {
		return digestInRPM(ctx, file)
	}
	return digestInDeb(ctx, file)
}

func digestInRPM(ctx context.Context, file *os.File) (string, error) {
	list, err := sysquery.Output(packageCommand(ctx, file, "rpm", "-qp", "--nosignature", "--qf", `[%{FILEDIGESTS} %{FILENAMES}\n]`))
	if err != nil {
		return "", err
	}
	for line := range strings.Lines(string(list)) {
		if digest, ok := strings.CutSuffix(line, " "+agentPath+"\n"); ok {
			return digest, nil
		}
	}
	return "", errNoAgentInPackage
}

func digestInDeb(ctx context.Context, file *os.File) (string, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	unpack := packageCommand(ctx, file, "dpkg-deb", "--fsys-tarfile")
	stderr := &tailBuffer{limit: maxMessageBytes}
	unpack.Stderr = stderr
	files, err := unpack.StdoutPipe()
	if err != nil {
		return "", err
	}
	if err := unpack.Start(); err != nil {
		return "", err
	}
	digest, err := digestInTar(files)
	cancel()          // the rest of the archive is not needed
	_ = files.Close() // also stops the children of dpkg-deb
	_ = unpack.Wait()
	return digest, termsafe.WithOutput(err, stderr.String())
}

func digestInTar(files io.Reader) (string, error) {
	archive := tar.NewReader(files)
	for {
		header, err := archive.Next()
		if errors.Is(err, io.EOF) {
			return "", errNoAgentInPackage
		}
		if err != nil {
			return "", err
		}
		if path.Join("/", header.Name) != agentPath { //nolint:gosec // nothing is extracted
			continue
		}
		hash := sha256.New()
		if _, err := io.CopyN(hash, archive, header.Size); err != nil {
			return "", err
		}
		return fmt.Sprintf("%x", hash.Sum(nil)), nil
	}
}
