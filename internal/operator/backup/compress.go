// SPDX-License-Identifier: Apache-2.0

package backup

import (
	"io"

	"github.com/klauspost/compress/zstd"
)

// compressionWindow spans many runtime policies. Each has about 1 MB, and mostly repeats the policies of other hosts.
const compressionWindow = 64 << 20

// NewCompressor returns the compressor of an archive's files.
func NewCompressor(w io.Writer) (io.WriteCloser, error) {
	return zstd.NewWriter(w, zstd.WithWindowSize(compressionWindow), zstd.WithEncoderLevel(zstd.SpeedBetterCompression))
}

// decompress copies the tar file of an archive with the given version.
func decompress(w io.Writer, r io.Reader, version int) error {
	if version == uncompressedVersion {
		_, err := io.Copy(w, r)
		return err
	}
	// Without concurrency, the decoder has stopped reading r when it returns.
	files, err := zstd.NewReader(r, zstd.WithDecoderMaxWindow(compressionWindow), zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(false))
	if err != nil {
		return err
	}
	defer files.Close()
	_, err = io.Copy(w, files)
	return err
}
