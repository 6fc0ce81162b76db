//! Encodes the primitive types of a Kafka response.

#[derive(Debug, Default)]
pub struct KafkaWriter {
    bytes: Vec<u8>,
}

impl KafkaWriter {
    pub fn i8(&mut self, value: i8) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    pub fn flag(&mut self, value: bool) {
        self.i8(i8::from(value));
    }

    pub fn i16(&mut self, value: i16) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i32(&mut self, value: i32) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    pub fn i64(&mut self, value: i64) {
        self.bytes.extend_from_slice(&value.to_be_bytes());
    }

    /// Truncates at `i16::MAX` bytes. Names and metadata were already limited on input.
    pub fn text(&mut self, text: &str) {
        let bytes = &text.as_bytes()[..text.floor_char_boundary(i16::MAX as usize)];
        self.i16(i16::try_from(bytes.len()).expect("the string was truncated to fit"));
        self.bytes.extend_from_slice(bytes);
    }

    pub fn text_or_none(&mut self, text: Option<&str>) {
        match text {
            Some(text) => self.text(text),
            None => self.i16(-1),
        }
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.bytes.extend_from_slice(bytes);
    }

    pub fn list<T>(&mut self, items: impl IntoIterator<Item = T>, mut each: impl FnMut(&mut Self, T)) {
        let at = self.bytes.len();
        self.i32(0);
        let mut count = 0;
        for item in items {
            each(self, item);
            count += 1i32;
        }
        self.bytes[at..at + 4].copy_from_slice(&count.to_be_bytes());
    }

    /// Writes an unsigned varint, as used in "flexible" responses.
    pub fn varint(&mut self, mut value: u32) {
        while value >= 0x80 {
            self.bytes.push((value & 0x7f) as u8 | 0x80);
            value >>= 7;
        }
        self.bytes.push(value as u8);
    }

    fn count(&mut self, length: usize) {
        self.i32(i32::try_from(length).expect("response size is limited"));
    }

    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}
