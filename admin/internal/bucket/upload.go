package bucket

import (
	"context"
	"crypto/md5"
	"encoding/base64"
	"io"
	"os"

	"github.com/minio/minio-go/v7"
)

// Upload stores a file. It holds at most one part in memory.
func (f Folder) Upload(ctx context.Context, name, path string) error {
	return f.explain("write", name, f.upload(ctx, f.key(name), path))
}

// upload retries each part of a large file separately. minio-go would discard all parts as soon as one has failed.
func (f Folder) upload(ctx context.Context, key, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	defer file.Close()
	size, err := file.Seek(0, io.SeekEnd)
	if err != nil {
		return err
	}
	count, partSize, _, err := minio.OptimalPartInfo(max(size, 1), 0)
	if err != nil {
		return err
	}
	if count <= 1 {
		return f.do(ctx, func(c minio.Core) error {
			_, err := c.Client.PutObject(ctx, f.bucket, key, io.NewSectionReader(file, 0, size), size, putOptions())
			return err
		})
	}
	var id string
	if err := f.do(ctx, func(c minio.Core) (err error) {
		id, err = c.NewMultipartUpload(ctx, f.bucket, key, putOptions())
		return err
	}); err != nil {
		return err
	}
	parts := make([]minio.CompletePart, count)
	for i := 0; i < count && err == nil; i++ {
		offset := int64(i) * partSize
		parts[i].PartNumber = i + 1
		parts[i].ETag, err = f.uploadPart(ctx, key, id, i+1, io.NewSectionReader(file, offset, min(partSize, size-offset)))
	}
	if err == nil {
		err = f.do(ctx, func(c minio.Core) error {
			_, err := c.CompleteMultipartUpload(ctx, f.bucket, key, id, parts, minio.PutObjectOptions{})
			return err
		})
	}
	if err != nil {
		_ = minio.Core{Client: f.client.Load()}.AbortMultipartUpload(ctx, f.bucket, key, id) // Delete also removes the parts
	}
	return err
}

// uploadPart stores one part of the upload with an ID.
func (f Folder) uploadPart(ctx context.Context, key, id string, number int, data *io.SectionReader) (etag string, _ error) {
	sum := md5.New()
	if _, err := io.Copy(sum, data); err != nil {
		return "", err
	}
	options := minio.PutObjectPartOptions{Md5Base64: base64.StdEncoding.EncodeToString(sum.Sum(nil))}
	err := f.do(ctx, func(c minio.Core) error {
		part, err := c.PutObjectPart(ctx, f.bucket, key, id, number, io.NewSectionReader(data, 0, data.Size()), data.Size(), options)
		etag = part.ETag
		return err
	})
	return etag, err
}
