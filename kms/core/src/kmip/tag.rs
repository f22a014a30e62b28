//! The tags of the fields that we read or write (§9.1.3.1).

/// The three bytes that say what an item means.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Tag(pub u32);

macro_rules! tags {
    ($($name:ident = $number:literal,)*) => {
        impl Tag {
            $(#[doc = concat!("Tag `", stringify!($number), "`.")] pub const $name: Self = Self($number);)*
        }

        impl std::fmt::Display for Tag {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let name = match self.0 {
                    $($number => stringify!($name),)*
                    other => return write!(f, "{other:#08X}"),
                };
                f.write_str(&name.replace('_', " ").to_lowercase())
            }
        }
    };
}

tags! {
    ATTRIBUTE = 0x42_0008,
    ATTRIBUTE_INDEX = 0x42_0009,
    ATTRIBUTE_NAME = 0x42_000A,
    ATTRIBUTE_VALUE = 0x42_000B,
    BATCH_COUNT = 0x42_000D,
    BATCH_ERROR_CONTINUATION_OPTION = 0x42_000E,
    BATCH_ITEM = 0x42_000F,
    BLOCK_CIPHER_MODE = 0x42_0011,
    COMPROMISE_OCCURRENCE_DATE = 0x42_0021,
    CRITICALITY_INDICATOR = 0x42_0026,
    CRYPTOGRAPHIC_ALGORITHM = 0x42_0028,
    CRYPTOGRAPHIC_LENGTH = 0x42_002A,
    CRYPTOGRAPHIC_PARAMETERS = 0x42_002B,
    DIGEST_VALUE = 0x42_0035,
    HASHING_ALGORITHM = 0x42_0038,
    IV_COUNTER_NONCE = 0x42_003D,
    KEY = 0x42_003F,
    KEY_BLOCK = 0x42_0040,
    KEY_COMPRESSION_TYPE = 0x42_0041,
    KEY_FORMAT_TYPE = 0x42_0042,
    KEY_MATERIAL = 0x42_0043,
    KEY_VALUE = 0x42_0045,
    KEY_WRAPPING_DATA = 0x42_0046,
    KEY_WRAPPING_SPECIFICATION = 0x42_0047,
    LINK_TYPE = 0x42_004B,
    LINKED_OBJECT_IDENTIFIER = 0x42_004C,
    MAXIMUM_ITEMS = 0x42_004F,
    MAXIMUM_RESPONSE_SIZE = 0x42_0050,
    MESSAGE_EXTENSION = 0x42_0051,
    NAME = 0x42_0053,
    NAME_TYPE = 0x42_0054,
    NAME_VALUE = 0x42_0055,
    OBJECT_TYPE = 0x42_0057,
    OFFSET = 0x42_0058,
    OPERATION = 0x42_005C,
    PADDING_METHOD = 0x42_005F,
    PROTOCOL_VERSION = 0x42_0069,
    PROTOCOL_VERSION_MAJOR = 0x42_006A,
    PROTOCOL_VERSION_MINOR = 0x42_006B,
    QUERY_FUNCTION = 0x42_0074,
    REQUEST_HEADER = 0x42_0077,
    REQUEST_MESSAGE = 0x42_0078,
    REQUEST_PAYLOAD = 0x42_0079,
    RESPONSE_HEADER = 0x42_007A,
    RESPONSE_MESSAGE = 0x42_007B,
    RESPONSE_PAYLOAD = 0x42_007C,
    RESULT_MESSAGE = 0x42_007D,
    RESULT_REASON = 0x42_007E,
    RESULT_STATUS = 0x42_007F,
    REVOCATION_REASON = 0x42_0081,
    REVOCATION_REASON_CODE = 0x42_0082,
    SECRET_DATA = 0x42_0085,
    SECRET_DATA_TYPE = 0x42_0086,
    STORAGE_STATUS_MASK = 0x42_008E,
    SYMMETRIC_KEY = 0x42_008F,
    TEMPLATE_ATTRIBUTE = 0x42_0091,
    TIME_STAMP = 0x42_0092,
    UNIQUE_BATCH_ITEM_ID = 0x42_0093,
    UNIQUE_IDENTIFIER = 0x42_0094,
    VENDOR_IDENTIFICATION = 0x42_009D,
    OBJECT_GROUP_MEMBER = 0x42_00AC,
    DATA = 0x42_00C2,
    RANDOM_IV = 0x42_00C5,
    IV_LENGTH = 0x42_00CD,
    TAG_LENGTH = 0x42_00CE,
    OFFSET_ITEMS = 0x42_00D4,
    LOCATED_ITEMS = 0x42_00D5,
    CORRELATION_VALUE = 0x42_00D6,
    INIT_INDICATOR = 0x42_00D7,
    RNG_ALGORITHM = 0x42_00DA,
    AUTHENTICATED_ENCRYPTION_ADDITIONAL_DATA = 0x42_00FE,
    AUTHENTICATED_ENCRYPTION_TAG = 0x42_00FF,
}
