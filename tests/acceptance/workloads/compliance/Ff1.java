// Masks values as docs/spec/masking.md specifies, with BouncyCastle's FF1.
//
// Each line of stdin has these fields, separated by tabs: the key in hex, the template, its alphabet, its separators,
// the tweak and the value. Prints one masked value per line.

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.io.PrintStream;
import java.math.BigInteger;
import java.util.HexFormat;
import org.bouncycastle.crypto.fpe.FPEFF1Engine;
import org.bouncycastle.crypto.params.FPEParameters;
import org.bouncycastle.crypto.params.KeyParameter;

public record Ff1(byte[] key, String template, String alphabet, String separators, String tweak) {
  public static void main(String[] arguments) {
    var output = new PrintStream(System.out, true, UTF_8);
    new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().forEach(line -> {
      var fields = line.split("\t", -1);
      var masker = new Ff1(HexFormat.of().parseHex(fields[0]), fields[1], fields[2], fields[3], fields[4]);
      output.println(masker.mask(fields[5]));
    });
  }

  String mask(String value) {
    var characters = new StringBuilder();
    value.chars().filter(c -> separators.indexOf(c) < 0).forEach(characters::appendCodePoint);
    var masked = new StringBuilder(switch (template) {
      case "card-number" -> cardNumber(characters.toString());
      case "national-id" -> nationalId(characters.toString());
      default -> encrypt(alphabet, tweak, characters.toString());
    });
    for (int i = 0; i < value.length(); i++) {
      if (separators.indexOf(value.charAt(i)) >= 0) {
        masked.insert(i, value.charAt(i));
      }
    }
    return masked.toString();
  }

  String cardNumber(String digits) {
    var lastFour = digits.substring(digits.length() - 4);
    var start = encrypt(alphabet, tweak + lastFour, digits.substring(0, digits.length() - 5));
    int digit = 0;
    while (!passesLuhn(start + digit + lastFour)) {
      digit++;
    }
    return start + digit + lastFour;
  }

  String nationalId(String id) {
    var shape = id.replaceAll("[0-9]", "9").replaceAll("[A-Z]", "A");
    BigInteger size = BigInteger.ONE, number = BigInteger.ZERO;
    for (char c : id.toCharArray()) {
      var radix = BigInteger.valueOf(c <= '9' ? 10 : 26);
      size = size.multiply(radix);
      number = number.multiply(radix).add(BigInteger.valueOf(c - (c <= '9' ? '0' : 'A')));
    }
    int length = size.subtract(BigInteger.ONE).bitLength();
    do {
      // The extra bit keeps the leading zeros.
      var bits = number.setBit(length).toString(2).substring(1);
      number = new BigInteger(encrypt("01", tweak + ":" + shape, bits), 2);
    } while (number.compareTo(size) >= 0);
    var masked = new char[id.length()];
    for (int i = masked.length - 1; i >= 0; i--) {
      boolean isDigit = shape.charAt(i) == '9';
      var division = number.divideAndRemainder(BigInteger.valueOf(isDigit ? 10 : 26));
      masked[i] = (char) ((isDigit ? '0' : 'A') + division[1].intValue());
      number = division[0];
    }
    return new String(masked);
  }

  String encrypt(String symbols, String fullTweak, String text) {
    byte[] input = new byte[text.length()], output = new byte[text.length()];
    for (int i = 0; i < input.length; i++) {
      input[i] = (byte) symbols.indexOf(text.charAt(i));
    }
    var engine = new FPEFF1Engine();
    engine.init(true, new FPEParameters(new KeyParameter(key), symbols.length(), fullTweak.getBytes(UTF_8)));
    engine.processBlock(input, 0, input.length, output, 0);
    var encrypted = new StringBuilder();
    for (byte numeral : output) {
      encrypted.append(symbols.charAt(Byte.toUnsignedInt(numeral)));
    }
    return encrypted.toString();
  }

  static boolean passesLuhn(String digits) {
    int sum = 0;
    for (int i = 0; i < digits.length(); i++) {
      int value = (digits.charAt(digits.length() - 1 - i) - '0') * (1 + i % 2);
      sum += value / 10 + value % 10;
    }
    return sum % 10 == 0;
  }
}
