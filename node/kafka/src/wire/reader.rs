//! Decodes the primitive types of a Kafka request.

/// The request is truncated or contains an invalid value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed request: truncated or invalid {0}")]
pub struct MalformedKafkaRequest(pub &'static str);

pub struct KafkaReader<'a> {
    rest: &'a [u8],
}

impl<'a> KafkaReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    fn take<const N: usize>(&mut self, type_name: &'static str) -> Result<[u8; N], MalformedKafkaRequest> {
        let (head, rest) = self.rest.split_first_chunk().ok_or(MalformedKafkaRequest(type_name))?;
        self.rest = rest;
        Ok(*head)
    }

    pub fn i8(&mut self) -> Result<i8, MalformedKafkaRequest> {
        self.take("int8").map(i8::from_be_bytes)
    }

    pub fn i16(&mut self) -> Result<i16, MalformedKafkaRequest> {
        self.take("int16").map(i16::from_be_bytes)
    }

    pub fn i32(&mut self) -> Result<i32, MalformedKafkaRequest> {
        self.take("int32").map(i32::from_be_bytes)
    }

    pub fn i64(&mut self) -> Result<i64, MalformedKafkaRequest> {
        self.take("int64").map(i64::from_be_bytes)
    }

    fn sized(&mut self, length: i64, type_name: &'static str) -> Result<Option<&'a [u8]>, MalformedKafkaRequest> {
        if length == -1 {
            return Ok(None);
        }
        let length = usize::try_from(length).map_err(|_| MalformedKafkaRequest(type_name))?;
        let (bytes, rest) = self
            .rest
            .split_at_checked(length)
            .ok_or(MalformedKafkaRequest(type_name))?;
        self.rest = rest;
        Ok(Some(bytes))
    }

    pub fn text_or_none(&mut self) -> Result<Option<String>, MalformedKafkaRequest> {
        let length = i64::from(self.i16()?);
        let bytes = self.sized(length, "string")?;
        let text = bytes.map(|bytes| std::str::from_utf8(bytes).map(str::to_owned));
        text.transpose().map_err(|_| MalformedKafkaRequest("string"))
    }

    pub fn text(&mut self) -> Result<String, MalformedKafkaRequest> {
        self.text_or_none()?.ok_or(MalformedKafkaRequest("string"))
    }

    pub fn bytes_or_none(&mut self) -> Result<Option<&'a [u8]>, MalformedKafkaRequest> {
        let length = i64::from(self.i32()?);
        self.sized(length, "bytes")
    }

    pub fn bytes(&mut self) -> Result<Vec<u8>, MalformedKafkaRequest> {
        Ok(self.bytes_or_none()?.ok_or(MalformedKafkaRequest("bytes"))?.to_vec())
    }

    /// Returns `None` for a null array.
    pub fn list_or_none<T>(
        &mut self,
        mut each: impl FnMut(&mut Self) -> Result<T, MalformedKafkaRequest>,
    ) -> Result<Option<Vec<T>>, MalformedKafkaRequest> {
        let count = self.i32()?;
        if count == -1 {
            return Ok(None);
        }
        let count = usize::try_from(count).map_err(|_| MalformedKafkaRequest("array"))?;
        // Every element takes at least one byte.
        if count > self.rest.len() {
            return Err(MalformedKafkaRequest("array"));
        }
        let mut all = Vec::new();
        for _ in 0..count {
            all.push(each(self)?);
        }
        Ok(Some(all))
    }

    pub fn list<T>(
        &mut self,
        each: impl FnMut(&mut Self) -> Result<T, MalformedKafkaRequest>,
    ) -> Result<Vec<T>, MalformedKafkaRequest> {
        Ok(self.list_or_none(each)?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_beyond_the_input_are_rejected() {
        let huge = i32::MAX.to_be_bytes();
        assert!(KafkaReader::new(&huge).bytes().is_err());
        assert!(KafkaReader::new(&huge).list(KafkaReader::i8).is_err());
        assert!(KafkaReader::new(&[0x7f, 0xff, b'a']).text().is_err());
        assert!(KafkaReader::new(&(-2i32).to_be_bytes()).bytes().is_err());
        assert!(KafkaReader::new(&[0, 1, 0xff]).text().is_err(), "invalid UTF-8");
        assert_eq!(KafkaReader::new(&[0xff, 0xff]).text_or_none(), Ok(None));
        assert_eq!(
            KafkaReader::new(&(-1i32).to_be_bytes()).list_or_none(KafkaReader::i8),
            Ok(None)
        );
        let list = [0, 0, 0, 2, 0, 1, b'a', 0, 0];
        assert_eq!(
            KafkaReader::new(&list).list(KafkaReader::text),
            Ok(vec!["a".to_owned(), String::new()])
        );
    }
}
