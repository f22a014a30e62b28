<?xml version="1.0" encoding="UTF-8"?>
<!-- The dependency of Encrypt.java. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>org.example</groupId>
  <artifactId>encrypt</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>software.amazon.awssdk</groupId>
      <artifactId>kms</artifactId>
      <version>2.59.7</version>
    </dependency>
  </dependencies>
</project>
