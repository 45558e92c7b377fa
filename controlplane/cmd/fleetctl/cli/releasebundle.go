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

	"github.com/edgefleet/edgefleet/controlplane/client"
	"github.com/edgefleet/edgefleet/fleet"
	"github.com/edgefleet/edgefleet/fleet/updates"
)

// A bundle is a tar archive: the signed list first, then the files of its releases, named by digest.
const (
	bundleList  = "releases.json"
	bundleFiles = "files/"
)

func (a *app) releaseExport() *cobra.Command {
	return &cobra.Command{
		Use: "export FILE", Short: "Write all releases with their programs to one file, for installations without a network", Args: exactArgs("FILE"),
		Long: `Write the signed list of releases and all their files to one archive (tar), for an installation that reaches no other. Nothing in it is
secret, and who carries it can change nothing: 'fleetctl release import' checks it.`,
		Example: "  fleetctl release export edgefleet-releases.tar",
		RunE: func(cmd *cobra.Command, args []string) error {
			s, err := a.session()
			if err != nil {
				return err
			}
			r, err := client.Get[updates.Repository](cmd.Context(), s.Client, apiPath("releases", "repository"), nil)
			if err != nil {
				return err
			}
			if err := replaceFile(args[0], func(f *os.File) error { return writeBundle(cmd.Context(), s, f, r) }); err != nil {
				return err
			}
			return a.sayWritten(args[0], r)
		},
	}
}

func writeBundle(ctx context.Context, s *session, f io.Writer, r updates.Repository) error {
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
	written := map[fleet.Digest]bool{}
	for _, n := range (updates.Published{Repository: r}).Releases() {
		for _, c := range n.Contents() {
			if written[c.Digest] {
				continue
			}
			written[c.Digest] = true
			if err := out.WriteHeader(&tar.Header{Name: bundleFiles + c.Digest.Hex(), Mode: 0o644, Size: c.Size}); err != nil {
				return fmt.Errorf("write bundle: %w", err)
			}
			sum := sha256.New()
			if err := s.Download(ctx, apiPath("release-files", string(c.Digest)), io.MultiWriter(out, sum)); err != nil {
				return fmt.Errorf("get a file of release %s: %w", n.Version, err)
			}
			if hex.EncodeToString(sum.Sum(nil)) != c.Digest.Hex() {
				return fleet.NewError(fleet.ErrCorrupt, "digest", "the file %s of release %s arrived damaged: export again", c.Digest.Short(), n.Version)
			}
		}
	}
	return out.Close()
}

func (a *app) releaseImport() *cobra.Command {
	cmd := &cobra.Command{
		Use: "import FILE", Short: "Publish the releases of a file that 'fleetctl release export' wrote", Args: exactArgs("FILE"),
		Long: `Publish the releases of a file that 'fleetctl release export' wrote, after it was checked: against what is published here, and the first time
against the root metadata that your hosts have (updates_root_file in their configuration). The list names the online key of each control plane that offers
it: send yours ('fleetctl release key online') to who signs.`,
		Example: "  fleetctl release import edgefleet-releases.tar --trust root.json\n  fleetctl release import edgefleet-releases.tar",
	}
	trust := cmd.Flags().String("trust", "", "file of the root metadata that you trust; default: what is published here")
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		f, err := os.Open(args[0])
		if err != nil {
			return fleet.Invalid("file", "%v", err)
		}
		defer func() { _ = f.Close() }() // it was only read
		r, files, err := readBundle(f)
		if err != nil {
			return err
		}
		s, err := a.session()
		if err != nil {
			return err
		}
		root, err := a.trusted(cmd.Context(), s, *trust)
		if err != nil {
			return err
		}
		if err := r.Follows(root); err != nil {
			return err
		}
		if _, err := r.Check(a.Now()); err != nil {
			return err
		}
		return a.publish(cmd.Context(), s, args[0], r, false, files)
	}
	return cmd
}

// trusted is the root metadata that an import must follow.
func (a *app) trusted(ctx context.Context, s *session, path string) ([]byte, error) {
	if path != "" {
		return a.readFile("trust", path)
	}
	r, err := client.Get[updates.Repository](ctx, s.Client, apiPath("releases", "repository"), nil)
	if errors.Is(err, fleet.ErrNotFound) {
		return nil, fleet.Invalid("trust", "nothing is published here yet, against which the file could be checked: give the root metadata that your hosts have with --trust FILE")
	}
	return r.Root(), err
}

// readBundle reads the list of a bundle, and finds its files: each has the digest that its name says.
func readBundle(f *os.File) (r updates.Repository, files []upload, err error) {
	in := tar.NewReader(f)
	for first := true; ; first = false {
		h, err := in.Next()
		if errors.Is(err, io.EOF) && !first {
			return r, files, nil
		}
		if err != nil {
			return r, nil, fleet.Invalid("file", "%s is not a file that 'fleetctl release export' wrote: %v", f.Name(), err)
		}
		if first {
			var b bytes.Buffer
			if _, err = io.Copy(&b, io.LimitReader(in, maxFile)); err == nil {
				err = json.Unmarshal(b.Bytes(), &r)
			}
			if err != nil || h.Name != bundleList {
				return r, nil, fleet.Invalid("file", "%s does not begin with a list of releases (%s): was it written by 'fleetctl release export'?", f.Name(), bundleList)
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
			return r, nil, fleet.NewError(fleet.ErrDenied, "file", "%s in %s is not what its name says: it was damaged, or somebody changed it", h.Name, f.Name())
		}
		files = append(files, upload{fleet.Content{Digest: fleet.Digest("sha256:" + digest), Size: h.Size}, io.NewSectionReader(f, at, h.Size)})
	}
}
