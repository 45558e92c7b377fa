package cli

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/release"
)

// A release bundle is a tar archive of the signed release list followed by the release files, named by digest.
const (
	bundleList  = "releases.json"
	bundleFiles = "files/"
)

func (a *app) releaseExport() *cobra.Command {
	return &cobra.Command{
		Use: "export FILE", Short: "Export all releases for an air-gapped installation", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Write the signed release list and all release files to a tar archive for an air-gapped installation.\n" +
			"The archive contains no secrets, and 'fleetctl release import' detects any modification.",
		Example: "  fleetctl release export edgefleet-releases.tar",
		RunE: a.withSession(func(cmd *cobra.Command, s *session, args []string) error {
			r, err := s.GetRepository(cmd.Context())
			if err != nil {
				return err
			}
			if err := replaceFile(args[0], func(f *os.File) error {
				return writeBundle(cmd.Context(), s, f, r)
			}); err != nil {
				return err
			}
			return a.printWritten(args[0], r)
		}),
	}
}

func writeBundle(ctx context.Context, s *session, f io.Writer, r release.Repository) error {
	out := tar.NewWriter(f)
	b, err := encodeRepository(r)
	if err != nil {
		return err
	}
	if err := out.WriteHeader(&tar.Header{Name: bundleList, Mode: 0o644, Size: int64(len(b))}); err != nil {
		return fmt.Errorf("write bundle: %w", err)
	}
	if _, err := out.Write(b); err != nil {
		return fmt.Errorf("write bundle: %w", err)
	}
	files, err := r.Contents()
	if err != nil {
		return err
	}
	for _, c := range files {
		if err := out.WriteHeader(&tar.Header{Name: bundleFiles + c.Digest.Hex(), Mode: 0o644, Size: c.Size}); err != nil {
			return fmt.Errorf("write bundle: %w", err)
		}
		sum := sha256.New()
		if err := s.DownloadReleaseFile(ctx, c.Digest, io.MultiWriter(out, sum)); err != nil {
			return fmt.Errorf("download release file: %w", err)
		}
		if hex.EncodeToString(sum.Sum(nil)) != c.Digest.Hex() {
			return fleet.NewError(fleet.ErrCorrupt, "digest", "file %s was corrupted in transit: rerun the export",
				c.Digest.Short())
		}
	}
	return out.Close()
}

func (a *app) releaseImport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import FILE", Short: "Verify and publish an exported release bundle", Args: exactArgs("FILE"),
		ValidArgsFunction: completeFiles,
		Long: "Verify and publish a bundle from 'fleetctl release export'. It is verified against the published list\n" +
			"or, on the first import, against the root metadata that your nodes trust (updates_root_file).\n\n" +
			"The list must contain this control plane's online key. Send the output of\n" +
			"'fleetctl release key online' to the signers.",
		Example: "  fleetctl release import edgefleet-releases.tar --trust root.json\n  fleetctl release import " +
			"edgefleet-releases.tar",
	}
	trust := cmd.Flags().String("trust", "", "file with the trusted root metadata (default: the published root)")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		f, err := os.Open(args[0])
		if err != nil {
			return fleet.Invalid("file", "%v", err)
		}
		defer func() { _ = f.Close() }() // read-only
		r, files, err := readBundle(f)
		if err != nil {
			return err
		}
		s, err := a.sessionWithTimeout(slowChangeTimeout)
		if err != nil {
			return err
		}
		root, err := a.trustedRoot(cmd.Context(), s, *trust)
		if err != nil {
			return err
		}
		if err := r.CheckRoot(root); err != nil {
			return err
		}
		if _, err := r.Check(a.Now()); err != nil {
			return err
		}
		return a.publish(cmd.Context(), s, args[0], r, false, files)
	}
	return cmd
}

// trustedRoot returns the root metadata that an import must chain from.
func (a *app) trustedRoot(ctx context.Context, s *session, path string) ([]byte, error) {
	if path != "" {
		return a.readFile("trust", path)
	}
	r, err := s.GetRepository(ctx)
	if errors.Is(err, fleet.ErrNotFound) {
		return nil, fleet.Invalid("trust",
			"no published releases to verify the bundle against: pass your nodes' root metadata with --trust FILE")
	}
	return r.Root(), err
}

// readBundle returns a bundle's release list and files. It verifies each file against the digest in its name.
func readBundle(f *os.File) (r release.Repository, files []releaseFile, err error) {
	in := tar.NewReader(f)
	for first := true; ; first = false {
		h, err := in.Next()
		if errors.Is(err, io.EOF) && !first {
			return r, files, nil
		}
		if err != nil {
			return r, nil, fleet.Invalid("file", "%s is not a bundle from 'fleetctl release export': %v", f.Name(), err)
		}
		if first {
			var b bytes.Buffer
			if _, err = io.Copy(&b, io.LimitReader(in, maxFile)); err == nil {
				err = json.Unmarshal(b.Bytes(), &r)
			}
			if err != nil || h.Name != bundleList {
				return r, nil, fleet.Invalid("file",
					"%s does not start with a release list (%s): create it with 'fleetctl release export'",
					f.Name(), bundleList)
			}
			continue
		}
		at, err := f.Seek(0, io.SeekCurrent)
		if err != nil {
			return r, nil, fleet.Invalid("file", "read %s: %v", f.Name(), err)
		}
		sum := sha256.New()
		if _, err := io.Copy(sum, in); err != nil {
			return r, nil, fleet.Invalid("file", "read %s: %v", f.Name(), err)
		}
		digest, ok := strings.CutPrefix(h.Name, bundleFiles)
		if !ok || hex.EncodeToString(sum.Sum(nil)) != digest {
			return r, nil, fleet.NewError(fleet.ErrDenied, "file",
				"%s in %s does not match its digest: the bundle is corrupt or was modified", h.Name, f.Name())
		}
		files = append(files, releaseFile{
			fleet.Content{Digest: fleet.Digest("sha256:" + digest), Size: h.Size}, io.NewSectionReader(f, at, h.Size),
		})
	}
}
