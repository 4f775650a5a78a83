// SPDX-License-Identifier: Apache-2.0

package runtimepolicy

import (
	"archive/tar"
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/klauspost/compress/gzip"

	"funlab.casa/omen/internal/keylime/allowlist"
	"funlab.casa/omen/internal/util/errhint"
)

const (
	tarBlockSize = 512
	gzipMagic    = "\x1f\x8b"

	// maxMemberSize keeps a few bytes that describe a huge sparse file from taking hours.
	maxMemberSize = 64 << 30
)

// isArchive reports whether the first block of a file is that of a tar archive, which may be empty or compressed.
func isArchive(head string) bool {
	const magicOffset = 257
	if len(head) == tarBlockSize && (strings.HasPrefix(head[magicOffset:], "ustar") || strings.Trim(head, "\x00") == "") {
		return true
	}
	return strings.HasPrefix(head, gzipMagic) || otherCompressor(head) != ""
}

// otherCompressor returns the program that has compressed a file, unless that is gzip.
func otherCompressor(head string) string {
	for program, magic := range map[string]string{"xz": "\xfd7zXZ\x00", "zstd": "\x28\xb5\x2f\xfd", "bzip2": "BZh91AY"} {
		if strings.HasPrefix(head, magic) {
			return program
		}
	}
	return ""
}

// readArchive lists the programs in a tar archive, which may come from an attested host. It extracts nothing.
func readArchive(ctx context.Context, input *bufio.Reader, head string, at place) (source, error) {
	if program := otherCompressor(head); program != "" {
		return source{}, errhint.Errorf(`decompress it with "`+program+` -dc", and pass the pipe as -`, "it is compressed with %s", program)
	}
	stream := &archiveStream{ctx: ctx, Reader: input}
	if strings.HasPrefix(head, gzipMagic) {
		decompressed, err := gzip.NewReader(input)
		if err != nil {
			return source{}, err
		}
		stream.Reader = decompressed
	}
	programs := allowlist.List{}
	err := programs.AddTar(stream, func(name string, header *tar.Header) ([]string, error) {
		return at.paths(name), checkMember(name, header)
	})
	if stream.hasEnded || errors.Is(err, io.ErrUnexpectedEOF) { // package tar also accepts an end between two members
		return source{}, errors.New("the tar archive is incomplete")
	}
	if err != nil {
		return source{}, err
	}
	// The writer of a pipe must not fail, and gzip has its checksum at the end.
	if _, err := io.Copy(io.Discard, stream); err != nil {
		return source{}, err
	}
	return at.finish(archiveSource, programs)
}

func checkMember(name string, header *tar.Header) error {
	switch {
	case slices.Contains(strings.Split(header.Name, "/"), ".."):
		return errors.New(`a name with ".." could leave the archive's place`)
	case name == "/proc/self":
		return errRunningSystem
	case header.Size > maxMemberSize:
		return fmt.Errorf("it is larger than %d GiB", maxMemberSize>>30)
	}
	return nil
}

// An archiveStream notices a read beyond its end, and stops when ctx ends.
type archiveStream struct {
	io.Reader
	ctx      context.Context
	hasEnded bool
}

// Read implements [io.Reader].
func (s *archiveStream) Read(buffer []byte) (int, error) {
	if err := s.ctx.Err(); err != nil {
		return 0, err
	}
	length, err := s.Reader.Read(buffer)
	if length == 0 && errors.Is(err, io.EOF) {
		s.hasEnded = true
	}
	return length, err
}
